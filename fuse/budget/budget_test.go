package budget

import "testing"

func fill(a *Account) (n int64) {
	for a.Add(1) {
		n++
	}
	a.Add(-1)
	return n
}

func TestGreedyAccounts(t *testing.T) {
	const guaranteed, limit = 16, 16 * guaranteeDivisor
	p := NewPool(limit)
	first := p.NewAccount()
	for range 2 {
		if n := fill(first); n != limit/2 {
			t.Fatalf("a single account got %d bytes, want %d", n, limit/2)
		}
		first.Add(-limit / 2)
	}
	for i := range guaranteeDivisor {
		if n := fill(p.NewAccount()); n < guaranteed {
			t.Fatalf("account %d got %d bytes, want at least %d", i, n, guaranteed)
		}
	}
	if p.used >= 2*limit {
		t.Errorf("total usage = %d, want less than %d", p.used, 2*limit)
	}
}
