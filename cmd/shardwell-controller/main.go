// Command shardwell-controller manages Shardwell's Kubernetes resources. Mounts and reads do not
// depend on it. See docs/design/retention.md.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"
)

// Version is the program version, set at link time.
var Version = "0.9.0"

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := newCommand().ExecuteContext(ctx)
	stop()
	if err != nil {
		fmt.Fprintf(os.Stderr, "shardwell-controller: %v\n", err)
		os.Exit(1)
	}
}
