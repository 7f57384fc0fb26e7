package kernel

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyIdleBuffersAreUnmapped(t *testing.T) {
	for _, size := range []int{1, MaxReplyBytes} {
		synctest.Test(t, func(t *testing.T) {
			pool := NewBuffers(0)
			defer pool.Close()
			go pool.Run(t.Context())
			get := func() *replyBuffer {
				buf, err := pool.tryGet(size)
				if err != nil {
					t.Fatal(err)
				}
				return buf
			}
			// A new mapping holds zeros, so the mark shows whether a buffer has stayed mapped.
			const mark = 1
			neighbor := get()
			buf := get()
			neighbor.put()
			time.Sleep(time.Hour)
			buf.payload()[0] = mark // faults if a buffer in use was unmapped
			for range 10 {
				buf.put()
				time.Sleep(bufferIdleTime - time.Second)
				buf = get()
				if buf.payload()[0] != mark {
					t.Fatalf("a buffer for %d bytes was unmapped in a short pause", size)
				}
			}
			buf.put()
			time.Sleep(2*bufferIdleTime + time.Second)
			buf = get()
			defer buf.put()
			if buf.payload()[0] == mark {
				t.Errorf("an idle buffer for %d bytes is still mapped", size)
			}
		})
	}
}
