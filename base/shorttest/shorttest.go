// Package shorttest skips or shortens slow tests under go test -short, which `make quick` runs.
package shorttest

import "testing"

// Skip skips a test that takes several seconds, if -short is set.
func Skip(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("long test; runs without -short")
	}
}

// Seeds returns how many seeds a generated test should run: n, or at most one if -short is set.
func Seeds[N int | uint64](n N) N {
	if testing.Short() {
		return min(n, 1)
	}
	return n
}
