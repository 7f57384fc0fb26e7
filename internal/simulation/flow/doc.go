// Package flow checks the pacing of reads in a fluid model. Requests share the origin's link equally, each up
// to the rate of one response. The decisions are those of packages pace and window. Only tests are here.
package flow
