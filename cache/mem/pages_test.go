package mem

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestOnlySmallHugePagesAreUsed(t *testing.T) {
	for _, page := range []int{4 << 10, 16 << 10, 64 << 10} {
		huge := page / 8 * page // what one page table maps on amd64 and arm64
		if used := hugePageAdvice(page) != unix.MADV_NOHUGEPAGE; used != (huge <= 2<<20) {
			t.Errorf("huge pages of %d bytes are used: %v", huge, used)
		}
	}
}
