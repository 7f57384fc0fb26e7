// Package month tests that a cluster works as well after long use as on its first day. It runs a seeded history of jobs
// and membership changes on four nodes whose caches are never emptied. Run it with `make e2e-month`.
package month
