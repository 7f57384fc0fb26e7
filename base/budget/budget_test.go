package budget

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func limited(limit int64) *Budget {
	b := New()
	b.SetLimit(Memory, limit)
	return b
}

// fill charges as much as possible and returns the amount.
func fill(a *Account) (sum int64) {
	for step := int64(1 << 40); step > 0; step /= 2 {
		if a.Charge(step) {
			sum += step
		}
	}
	return sum
}

// A modelAccount is an account with the usage that the test expects of it.
type modelAccount struct {
	*Account
	group         *Group
	used, prepaid int64
}

func (m *modelAccount) step(t *testing.T, rng *rand.Rand, n int64) {
	switch rng.IntN(6) {
	case 0:
		n = min(n, m.used)
		m.Release(n)
		m.used -= n
	case 1:
		if m.Set(n) {
			m.used = n
		} else if n <= max(m.used, m.prepaid) {
			t.Fatalf("Set(%d) failed with %d used and %d prepaid", n, m.used, m.prepaid)
		}
	case 2:
		if m.Prepay(n) {
			m.prepaid = n
		}
	case 3:
		m.used += fill(m.Account)
	default:
		if m.Charge(n) {
			m.used += n
		}
	}
}

// Whatever other tenants do, the sum stays within the limit, and an early tenant and the system can
// charge what they were promised.
func TestRandomChargesKeepLimitAndGuarantees(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	for range 100 {
		limit := 1000 + rng.Int64N(1<<(10+rng.IntN(28)))
		b := limited(limit)
		promised := map[*Account]int64{
			b.Open("bystander").Account(Memory): limit / 128,
			b.Open(System).Account(Memory):      limit / 16,
		}
		tenants := 1 + rng.IntN(200)
		var accounts []*modelAccount
		for range 500 {
			switch i := rng.IntN(len(accounts) + 1); {
			case i == len(accounts) || rng.IntN(4) == 0:
				g := b.Open([]string{fmt.Sprint(rng.IntN(tenants)), Admin}[rng.IntN(20)/19])
				a := []*Account{g.Account(Memory), g.Deferrable(Memory), g.Cache(Memory)}[rng.IntN(3)]
				accounts = append(accounts, &modelAccount{Account: a, group: g})
			case rng.IntN(10) == 0:
				accounts[i].group.Close()
				accounts[i].Release(accounts[i].used) // a late release has no effect
				accounts = slices.Delete(accounts, i, i+1)
			default:
				accounts[i].step(t, rng, rng.Int64N(1+limit>>rng.IntN(12)))
			}
			checkSum(t, b, accounts, promised)
		}
		for _, m := range accounts {
			m.group.Close()
		}
		checkSum(t, b, nil, promised)
		if len(b.tenants) != 2 || b.pools[Memory].shared != 0 {
			t.Fatalf("%d tenants and %d shared bytes remain", len(b.tenants), b.pools[Memory].shared)
		}
	}
}

func checkSum(t *testing.T, b *Budget, accounts []*modelAccount, promised map[*Account]int64) {
	t.Helper()
	var want int64
	for _, m := range accounts {
		want += max(m.used, m.prepaid)
	}
	for a, n := range promised {
		if !a.Charge(n) {
			t.Fatalf("%q cannot charge the promised %d", a.group.tenant.name, n)
		}
		want += n
		defer a.Release(n)
	}
	if used, limit := b.Usage(Memory); used != want || used > limit {
		t.Fatalf("usage is %d of %d, want %d", used, limit, want)
	}
}

func TestShareDoesNotDependOnMounts(t *testing.T) {
	const limit = 1 << 30
	var shares []int64
	for _, mounts := range []int{1, 11, 250} {
		b := limited(limit)
		fill(b.Open("cacher").Cache(Memory))
		for range mounts {
			fill(b.Open("greedy").Account(Memory))
		}
		shares = append(shares, fill(b.Open("late").Account(Memory)))
	}
	if shares[0] < limit/8 || slices.Min(shares) != slices.Max(shares) {
		t.Errorf("a late tenant got %v, want equal shares of at least an eighth", shares)
	}
}

func TestLateTenantsGetAShare(t *testing.T) {
	const limit = 1 << 30
	b := limited(limit)
	for i := int64(1); i <= 1000; i++ {
		if got := fill(b.Open(fmt.Sprint(i)).Account(Memory)); got < limit/(3*i*i) {
			t.Fatalf("greedy tenant %d got %d, want at least %d", i, got, limit/(3*i*i))
		}
	}
}

func TestCachesGiveWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := limited(1600)
		cache := b.Open(Admin).Cache(Memory)
		crowded := cache.Crowded()
		if got := fill(cache); got < 500 || got > 650 || cache.ShouldShrink() {
			t.Fatalf("the cache got %d, want 500 to 650 without pressure", got)
		}
		go func() {
			<-crowded
			for cache.ShouldShrink() {
				cache.Release(1)
			}
		}()
		if err := b.Open(Admin).Account(Memory).Wait(t.Context(), 1200); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if cache.Used() == 0 {
			t.Error("the cache gave up more than was needed")
		}
	})
}

func TestCachesMakeRoomForAChargeOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := limited(1600)
		cache := b.Open(Admin).Cache(Memory)
		fill(cache)
		user := b.Open(Admin).Account(Memory)
		for !user.Charge(1200) {
			cache.Release(1)
		}
		for cache.ShouldShrink() {
			cache.Release(1)
		}
		if cache.Used() == 0 {
			t.Error("the cache kept shrinking for a charge that had succeeded")
		}
	})
}

func TestOnlyCrowdedTenantsShrink(t *testing.T) {
	b := limited(1 << 20)
	modest := b.Open("modest").Account(Memory)
	idle := b.Open("greedy").Account(Memory)
	for _, a := range []*Account{modest, idle} {
		a.Crowded()
		a.Charge(20 << 10)
	}
	fill(b.Open("greedy").Account(Memory))
	if len(idle.Crowded()) != 1 || len(modest.Crowded()) != 0 {
		t.Errorf("signals: %d to the greedy tenant and %d to the other, want 1 and 0",
			len(idle.Crowded()), len(modest.Crowded()))
	}
}

func TestWaitRefusesWhatCanNeverFit(t *testing.T) {
	a := limited(1000).Open("tenant").Account(Memory)
	if err := a.Wait(t.Context(), 600); !errors.Is(err, ErrExhausted) {
		t.Errorf("Wait = %v, want ErrExhausted", err)
	}
}

// A charge waits only if others are in its way, and then until they leave or the timeout has passed.
func TestWaitShareWaitsOnlyForOthers(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	for range 200 {
		synctest.Test(t, func(t *testing.T) {
			const limit = 1 << 20
			b := limited(limit)
			a := b.Open("tenant").Account(Memory)
			a.Charge(rng.Int64N(limit / 2))
			held := a.Used()
			n := 1 + rng.Int64N(limit/4)
			fitsAlone := a.Fits(n)
			other := b.Open([]string{"other", Admin, System}[rng.IntN(3)])
			fill([]*Account{other.Account(Memory), other.Cache(Memory)}[rng.IntN(2)])
			leaves := time.Duration(rng.Int64N(int64(2 * shareTimeout)))
			defer time.AfterFunc(leaves, other.Close).Stop()
			var wantWait time.Duration
			if fitsAlone && !a.Fits(n) {
				wantWait = min(leaves, shareTimeout)
			}
			wantErr := ErrExhausted
			if fitsAlone && wantWait < shareTimeout {
				wantErr = nil
				held += n
			}
			start := time.Now()
			err := a.WaitShare(t.Context(), n)
			if !errors.Is(err, wantErr) || time.Since(start) != wantWait || a.Used() != held {
				t.Fatalf("%v after %v with %d used, want %v after %v with %d",
					err, time.Since(start), a.Used(), wantErr, wantWait, held)
			}
		})
	}
}

func TestDeferrableWorkLeavesRoom(t *testing.T) {
	const limit = 1 << 30
	b := limited(limit)
	var queued int64
	for range 100 {
		queued += fill(b.Open("tenant").Deferrable(Memory))
	}
	if left := fill(b.Open("tenant").Account(Memory)); queued < limit/8 || left < queued {
		t.Errorf("deferrable work took %d and left %d", queued, left)
	}
}

func TestLRUGivesWayToReservations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := limited(1600)
		c := NewLRU[int, int](b.Open(System).Cache(Memory))
		go c.Run(t.Context())
		for i := range 100 {
			c.Add(i, i, 100)
		}
		c.Add(100, 100, 1000) // too large, so it evicts nothing
		if _, ok := c.Get(99); !ok || c.entries.Len() != 5 {
			t.Fatalf("%d values are cached, want the latest 5", c.entries.Len())
		}
		synctest.Wait()
		b.Open(Admin).Account(Memory).Charge(700)
		r, err := b.Reserve(t.Context(), Admin, 500)
		if err != nil {
			t.Fatal(err)
		}
		r.Close()
		if used, _ := b.Usage(Memory); used != 700+100*int64(c.entries.Len()) || c.entries.Len() > 1 {
			t.Errorf("%d bytes are charged with %d values cached", used, c.entries.Len())
		}
	})
}

// Nothing would count or release such a charge.
func TestClosedGroupRefusesCharges(t *testing.T) {
	g := limited(1000).Open("tenant")
	a := g.Account(Memory)
	g.Close()
	if a.Charge(1) {
		t.Error("a closed group accepted a charge")
	}
}

func TestDepartedTenantsReturnTheirGuarantees(t *testing.T) {
	const limit = 1 << 30
	b := limited(limit)
	for i := range 1000 {
		b.Open(fmt.Sprint(i)).Close()
	}
	bystander := b.Open("bystander").Account(Memory)
	fill(b.Open(Admin).Account(Memory))
	if got := fill(bystander); got < limit/128 {
		t.Errorf("the only tenant got %d, want at least %d", got, limit/128)
	}
}

// Only concurrent reservations are deferrable, which halves what they can get.
func TestLargestReservationCanBeRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := limited(1 << 30)
		defer b.Open("tenant").Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for i := range 2 {
			r, err := b.Reserve(ctx, "tenant", b.MaxReservation())
			if err != nil {
				t.Fatalf("reservation %d: %v", i+1, err)
			}
			r.Close()
		}
	})
}

func TestOffHeapChargesAreReported(t *testing.T) {
	b := limited(1 << 20)
	var reported int64
	expect := func(want int64) {
		t.Helper()
		if reported != want {
			t.Errorf("reported %d, want %d", reported, want)
		}
	}
	tenant := b.Open("tenant")
	log := tenant.Account(Memory).OffHeap()
	log.Charge(100)
	b.FollowOffHeap(func(bytes int64) { reported = bytes })
	expect(100)
	b.Open(Admin).Cache(Memory).OffHeap().Set(50)
	expect(150)
	tenant.Account(Memory).Charge(1000)
	log.Charge(2 << 20) // refused
	expect(150)
	log.Release(30)
	expect(120)
	tenant.Close()
	expect(50)
	log.Set(0)
	expect(50)
}

func TestWaitSparingLeavesAsMuchAsItUses(t *testing.T) {
	const step = 4 << 10
	tenant := limited(16 << 20).Open("tenant")
	sparing := tenant.Deferrable(Memory)
	sparing.Prepay(step)
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // a charge that would wait fails instead
	for sparing.WaitSparing(ctx, step) == nil {
	}
	used := sparing.Used()
	if left := fill(tenant.Deferrable(Memory)); left < used-2*step || left > used+2*step {
		t.Errorf("the account uses %d bytes, and leaves %d", used, left)
	}
	sparing.Set(0)
	fill(tenant.Account(Memory))
	if err := sparing.WaitSparing(ctx, step); err != nil {
		t.Errorf("the prepaid charge failed in a full share: %v", err)
	}
}
