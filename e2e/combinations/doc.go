// Package combinations tests that features work together. It runs short user tasks with every pair of settings, and
// compares each result with that of a local directory. Run it with `make e2e-combinations`.
package combinations
