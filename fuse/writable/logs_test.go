package writable

import (
	"testing"
	"time"
)

// A program appends and closes every second for a day.
func TestDailyUploadOfLog(t *testing.T) {
	for size := int64(1); size <= 1<<30; size *= 2 {
		s := state{Size: size, StoredSize: size, Log: true, content: contentChanged}
		var stores int64
		for second := range int64(24 * 60 * 60) {
			now := time.Unix(1e9+second, 0)
			if !s.isBetweenStores(now) {
				s.StoredAt = now.UnixNano()
				stores++
			}
		}
		if stores*size > 10e9 || stores > 8640 || stores < min(8640, 8e9/size) {
			t.Errorf("a log of %d bytes is stored %d times", size, stores)
		}
	}
}
