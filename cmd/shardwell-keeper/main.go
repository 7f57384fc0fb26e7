// Command shardwell-keeper holds a Shardwell daemon's mounts open while the daemon restarts. It
// aborts a mount if no daemon reconnects within --reconnect-timeout. See package handover.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"
)

func main() {
	o, code, done := parse(os.Args[1:], os.Stdout, os.Stderr)
	if done {
		os.Exit(code)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, o, os.Stderr)
	stop()
	if err != nil {
		fmt.Fprintf(os.Stderr, "shardwell-keeper: %v\n", err)
		os.Exit(1)
	}
}
