package slow

import (
	"math"
	"testing"

	"github.com/shardwell/shardwell/peer/transfer"
)

// The number of slow responses in a test of a healthy owner has a binomial distribution.
func TestSlowResponsesRarelyFailATest(t *testing.T) {
	const slowShare = 0.05
	for streams := minOriginStreams; streams <= transfer.MaxOriginTestStreams; streams++ {
		var failure float64
		probability := math.Pow(1-slowShare, float64(streams))
		for slow := 0; slow <= streams; slow++ {
			if !mayBeChance(streams, float64(streams-slow)) {
				failure += probability
			}
			probability *= float64(streams-slow) / float64(slow+1) * slowShare / (1 - slowShare)
		}
		if failure > 2e-4 {
			t.Errorf("a healthy owner fails one test of %d downloads in %.0f", streams, 1/failure)
		}
		if mayBeChance(streams, float64(streams)/3) {
			t.Errorf("an owner that receives a third of %d downloads passes", streams)
		}
	}
}
