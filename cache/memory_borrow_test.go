package cache

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

const (
	loanFixedBuffers = 256
	loanBudgetBytes  = 2048 * block
)

// A loanFixture is a cache without a disk, which may borrow from a budget.
type loanFixture struct {
	*fixture
	budget *budget.Budget
	lender *budget.Account
	files  []*File
	data   []byte
}

// withLoan prefetches more files than fit into memory, from an origin that delivers one block per blockTime.
func withLoan(t *testing.T, blockTime time.Duration, test func(*testing.T, *loanFixture)) {
	synctest.Test(t, func(t *testing.T) {
		r := &loanFixture{budget: budget.New(), data: objstoretest.Bytes(1, 128*block)}
		r.budget.SetLimit(budget.Memory, loanBudgetBytes)
		r.lender = r.budget.Open(budget.Admin).Cache(budget.Memory)
		arena, err := mem.NewGrowable(block, loanFixedBuffers*block, loanBudgetBytes)
		if err != nil {
			t.Fatal(err)
		}
		link := make(chan struct{}, 1)
		r.fixture = newFixture(t, mem.MinBuffers, func(c *Config) {
			origin := c.Origin.(*OriginFetcher)
			origin.Arena = arena
			c.Arena, c.Disk, c.Lender = arena, nil, r.lender
			c.Origin = fetcherFunc(func(ctx context.Context, req chunk.Request, deliver chunk.Deliver) error {
				time.Sleep(50 * time.Millisecond)
				return origin.Fetch(ctx, req, func(b chunk.Block) error {
					link <- struct{}{}
					time.Sleep(blockTime)
					<-link
					return deliver(b)
				})
			})
		})
		r.arena = arena
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { r.Run(ctx) })
		for i := range 16 {
			f := r.open(t, objectOf(r.origin.Put(fmt.Sprint(i), r.data)))
			f.Prefetch(0, int64(len(r.data)))
			r.files = append(r.files, f)
		}
		time.Sleep(5 * time.Second)
		test(t, r)
		for _, f := range r.files {
			f.Close()
		}
		time.Sleep(3 * trimInterval)
		if used := r.lender.Used(); used != 0 || r.pages.borrowed() != 0 {
			t.Errorf("an idle cache still borrows %d bytes", used)
		}
		cancel()
		running.Wait()
		r.shutdown(t)
	})
}

func TestOnlyAFastLinkBorrowsMemory(t *testing.T) {
	for blockTime, want := range map[time.Duration]bool{10 * time.Microsecond: true, 50 * time.Millisecond: false} {
		withLoan(t, blockTime, func(t *testing.T, r *loanFixture) {
			inUse := int64(r.arena.InUse())
			if borrows := inUse > loanFixedBuffers; borrows != want || (!want && r.lender.Used() > 0) {
				t.Errorf("%v per block: %d buffers are in use, and %d bytes borrowed", blockTime, inUse, r.lender.Used())
			}
			if (inUse-loanFixedBuffers)*block > r.lender.Used() {
				t.Errorf("%d buffers are in use, but only %d bytes are charged", inUse, r.lender.Used())
			}
		})
	}
}

// Prefetched blocks that nobody reads must not keep tenants from their shares.
func TestLoanYieldsToTenants(t *testing.T) {
	fill := func(b *budget.Budget) (total int64) {
		for i := range 4 {
			tenant := b.Open(fmt.Sprint("tenant-", i)).Account(budget.Memory)
			for tenant.WaitShare(context.Background(), 8*block) == nil {
			}
			total += tenant.Used()
		}
		return total
	}
	withLoan(t, 10*time.Microsecond, func(t *testing.T, r *loanFixture) {
		idle := budget.New()
		idle.SetLimit(budget.Memory, loanBudgetBytes)
		got := fill(r.budget)
		if want := fill(idle); got != want {
			t.Errorf("tenants got %d bytes, and %d without a loan", got, want)
		}
		if buffers := int64(r.arena.InUse()); got+(buffers-loanFixedBuffers)*block > loanBudgetBytes {
			t.Errorf("%d buffers are in use beside %d bytes of the tenants", buffers, got)
		}
		for _, f := range r.files[:2] {
			wantRead(t, f, r.data, 0, len(r.data))
		}
	})
}
