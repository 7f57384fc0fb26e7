// Package budgettest provides budgets with exact sizes for tests.
package budgettest

import "github.com/shardwell/shardwell/base/budget"

// Group returns a group of [budget.Admin] that has room for exactly n units of the resource r.
func Group(r budget.Resource, n int64) *budget.Group {
	b := budget.New()
	b.SetLimit(r, 4*n+64)
	g := b.Open(budget.Admin)
	ballast := g.Account(r)
	for step := 4*n + 64; step > 0; {
		if !ballast.Set(ballast.Used() + step) {
			step /= 2
		}
	}
	ballast.Release(n)
	return g
}

// Memory returns an account that can charge exactly n bytes.
func Memory(n int64) *budget.Account { return Group(budget.Memory, n).Account(budget.Memory) }
