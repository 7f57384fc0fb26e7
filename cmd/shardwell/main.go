// Command shardwell runs a cache node and the commands that control it.
//
// Each subcommand has its own file with a constructor, which newRoot registers. Results go to
// standard output, and progress and errors to standard error. See docs/reference/cli.md for usage
// and exit codes.
package main

import (
	"os"

	"github.com/shardwell/shardwell/base/printable"
)

func main() {
	hooks := &exitHooks{}
	ctx, stop := interruptible(hooks, os.Stderr)
	entry := run
	if isMountHelper(os.Args[0]) {
		entry = runMountHelper
	}
	// Names from buckets and peers reach both streams.
	s := streams{in: os.Stdin, out: printable.NewWriter(os.Stdout), err: printable.NewWriter(os.Stderr), hooks: hooks}
	code := entry(ctx, os.Args[1:], s)
	stop()
	os.Exit(code)
}
