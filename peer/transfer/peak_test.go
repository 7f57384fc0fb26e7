package transfer

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"
)

// The peak never exceeds what the link has carried in a sample, survives slower traffic and silence for
// peakMemory, and is forgotten after twice that time.
func TestPeakRateFollowsTheFastestRecentSample(t *testing.T) {
	const step = 10 * time.Millisecond
	seed := rand.Uint64()
	t.Log("seed", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	synctest.Test(t, func(t *testing.T) {
		var peak PeakRate
		transfer := func(bytesPerSecond int64, d time.Duration) {
			for range d / step {
				if bytesPerSecond > 0 {
					peak.Add(bytesPerSecond/int64(time.Second/step), step)
				}
				<-time.After(step)
			}
		}
		for range 20 {
			fast := 1e6 * (1 + random.Int64N(10_000))
			slow := fast / 4 * random.Int64N(2)
			transfer(fast, 3*peakSample+time.Duration(random.Int64N(int64(peakMemory))))
			transfer(slow, peakMemory-2*peakSample)
			if got := peak.BytesPerSecond(); got < fast*9/10 || got > fast*11/10 {
				t.Fatalf("peak is %d soon after traffic at %d bytes per second", got, fast)
			}
			transfer(slow, 2*peakMemory+4*peakSample)
			if got := peak.BytesPerSecond(); got > fast/3 {
				t.Fatalf("peak is %d long after the rate fell from %d to %d", got, fast, slow)
			}
			transfer(0, 3*peakMemory)
		}
	})
}

func TestPeakRateKeepsABurstThatSilenceFollows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var peak PeakRate
		peak.Add(1000, 0)
		<-time.After(peakMemory / 2)
		if got := peak.BytesPerSecond(); got != 1000 {
			t.Errorf("peak is %d, want 1000", got)
		}
	})
}

func TestPeakRateSpreadsTransfersThatEndTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var peak PeakRate
		for range 30 {
			peak.Add(1000, 5*time.Second)
		}
		<-time.After(peakSample)
		if got := peak.BytesPerSecond(); got != 6000 {
			t.Errorf("peak is %d, want 6000", got)
		}
	})
}
