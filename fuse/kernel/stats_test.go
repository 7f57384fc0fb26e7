package kernel

import (
	"syscall"
	"testing"
	"time"
)

func TestOnlyAStaleReadIsAFailure(t *testing.T) {
	for opcode, want := range map[uint32]bool{opRead: true, opLookup: false} {
		var s RequestStats
		s.observe(opcode, time.Now(), syscall.ESTALE)
		if failed := s.FailedAt[syscall.ESTALE].Load() != 0; failed != want {
			t.Errorf("opcode %d: failed = %t", opcode, failed)
		}
	}
}
