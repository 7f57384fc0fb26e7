package httpio

import (
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/shardwell/shardwell/base/budget"
)

// An endpoint that withholds the ends of many responses holds only its tenant's share.
func TestUnfinishedDocumentsStayWithinShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 96 << 20
		b := budget.New()
		b.SetLimit(budget.Memory, limit)
		read := func(tenant string, body io.Reader) error {
			_, release, err := new(Transport).WithMeter(Meter{Budget: b, Tenant: tenant}).ReadDocument(t.Context(), body)
			if err == nil {
				release()
			}
			return err
		}
		page := []byte(strings.Repeat("x", 1<<20))
		end := make(chan struct{})
		var held atomic.Int64
		for range 30 {
			r, w := io.Pipe()
			go func() { r.CloseWithError(read("hostile", r)) }()
			go func() {
				n, _ := w.Write(page)
				held.Add(int64(n))
				<-end
				w.CloseWithError(errors.New("reset"))
			}()
		}
		synctest.Wait()
		if cost := held.Load() * costPerByte; cost == 0 || cost > limit/2 {
			t.Errorf("one tenant's responses take %d of %d bytes", cost, limit)
		}
		if err := read("ordinary", strings.NewReader(string(page))); err != nil {
			t.Errorf("another tenant: %v", err)
		}
		close(end)
		synctest.Wait()
		if used, _ := b.Usage(budget.Memory); used != 0 {
			t.Errorf("%d bytes remain charged", used)
		}
	})
}
