// Package simulation tests the cache and the peer protocol together in virtual time. It contains
// only tests.
//
// Most tests run the production code of several nodes over a simulated network. The slow ones need
// the build tag "simulation" (make simulate). BenchmarkScale models thousands of nodes as flows
// (make bench-scale).
package simulation
