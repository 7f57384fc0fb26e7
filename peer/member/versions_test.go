package member

import (
	"math"
	"strings"
	"testing"
)

func TestOnlyThePreviousReleaseMayJoin(t *testing.T) {
	own := Record{ProtocolMin: 11, ProtocolMax: 12, StampsSince: 1}
	for _, since := range []int64{1, math.MaxInt64} {
		if reason := own.mismatch(Record{ProtocolMin: 11, ProtocolMax: 11, StampsSince: since}); reason != "" {
			t.Errorf("version 0.8 is refused: %s", reason)
		}
	}
	if reason := own.mismatch(Record{ProtocolMin: 10, ProtocolMax: 11}); !strings.Contains(reason, "to 0.8 first") {
		t.Errorf("the reason for refusing version 0.7 is %q", reason)
	}
}
