// Package budget shares a memory limit among mounts whose readers do not trust each other.
//
// It is for memory that cannot be reclaimed on demand. An [Account] may grow only while it uses no
// more than its [Pool] has free, so a single mount takes at most half of the pool. This is the
// dynamic threshold scheme of Choudhury and Hahne (IEEE/ACM Transactions on Networking, 1998).
package budget

import "sync"

// guaranteeDivisor gives every account this fraction of the limit even if the pool is exhausted.
// A node has at most 1,024 mounts, so total usage stays below twice the limit.
const guaranteeDivisor = 1024

// A Pool is a number of bytes shared by accounts.
type Pool struct {
	limit int64

	mu   sync.Mutex
	used int64
}

// NewPool returns a Pool of limit bytes.
func NewPool(limit int64) *Pool { return &Pool{limit: limit} }

// NewAccount returns an empty account, or nil if p is nil.
func (p *Pool) NewAccount() *Account {
	if p == nil {
		return nil
	}
	return &Account{pool: p}
}

// An Account is one mount's usage of a Pool. It is safe for concurrent use. A nil Account is
// unlimited.
type Account struct {
	pool *Pool
	used int64 // guarded by pool.mu
}

// Add changes the usage by n bytes, which may be negative, and reports whether the result is within
// the account's share. If it is not, the caller should undo the change.
func (a *Account) Add(n int64) bool {
	if a == nil {
		return true
	}
	a.pool.mu.Lock()
	defer a.pool.mu.Unlock()
	return a.add(n)
}

// Set is like Add but replaces the usage with n bytes.
func (a *Account) Set(n int64) bool {
	if a == nil {
		return true
	}
	a.pool.mu.Lock()
	defer a.pool.mu.Unlock()
	return a.add(n - a.used)
}

func (a *Account) add(n int64) bool {
	p := a.pool
	a.used += n
	p.used += n
	return a.used <= max(p.limit-p.used, p.limit/guaranteeDivisor)
}
