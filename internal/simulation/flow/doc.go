// Package flow checks the pacing of reads in a fluid model. Requests share the origin's link equally, each up
// to the rate of one response. The decisions are those of packages pace and window. A second model puts the real cache
// and prefetcher in front of a distant bucket. Only tests are here.
package flow
