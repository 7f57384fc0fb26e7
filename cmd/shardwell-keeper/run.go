package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/shardwell/shardwell/fuse/handover"
)

// Version is set by the linker.
var Version = "0.9.0"

type options struct {
	socket           string
	reconnectTimeout time.Duration
	serveTimeout     time.Duration
}

const usage = `Usage: shardwell-keeper [flags]

Holds the daemon's mounts open across restarts, upgrades and crashes. Start it first and pass
--keeper-socket to the daemon. Restart the keeper only while the daemon is running. It needs no
capabilities; with access to /sys/fs/fuse/connections it can also abort the mounts of a hung daemon.

Flags:
`

// parse parses the command line. If done is true, the program should exit with code.
func parse(args []string, out, errs io.Writer) (o options, code int, done bool) {
	f := flag.NewFlagSet("shardwell-keeper", flag.ContinueOnError)
	f.SetOutput(io.Discard)
	f.StringVar(&o.socket, "socket", "/run/shardwell/keeper.sock",
		"`PATH` of the Unix socket that the daemon connects to")
	f.DurationVar(&o.reconnectTimeout, "reconnect-timeout", handover.DefaultReconnectTimeout,
		"time to wait for the daemon to reconnect before aborting its mounts")
	f.DurationVar(&o.serveTimeout, "serve-timeout", handover.DefaultServeTimeout,
		"time to wait for a connected but unresponsive daemon")
	version := f.Bool("version", false, "print the version and exit")
	err := f.Parse(args)
	switch {
	case errors.Is(err, flag.ErrHelp):
		fmt.Fprint(out, usage)
		f.SetOutput(out)
		f.PrintDefaults()
		return o, 0, true
	case err == nil && f.NArg() > 0:
		err = fmt.Errorf("%q: takes no arguments", f.Arg(0))
	case err == nil && (o.reconnectTimeout <= 0 || o.serveTimeout <= 0):
		err = errors.New("--reconnect-timeout and --serve-timeout must be longer than 0")
	case err == nil && o.socket == "":
		err = errors.New("--socket: the path is empty")
	}
	if err != nil {
		fmt.Fprintf(errs, "shardwell-keeper: %v: see `shardwell-keeper --help`\n", err)
		return o, 2, true
	}
	if *version {
		fmt.Fprintf(out, "shardwell-keeper %s\n", Version)
		return o, 0, true
	}
	return o, 0, false
}

// run runs the keeper until ctx ends.
func run(ctx context.Context, o options, errs io.Writer) error {
	avoidOOMKill(errs)
	socket, err := handover.Listen(o.socket)
	if err != nil {
		return err
	}
	k := &handover.Keeper{
		ReconnectTimeout: o.reconnectTimeout,
		ServeTimeout:     o.serveTimeout,
		Logf: func(format string, args ...any) {
			fmt.Fprintf(errs, "shardwell-keeper: "+format+"\n", args...)
		},
	}
	k.Logf("version %s, listening on %s, reconnect timeout %v", Version, o.socket, o.reconnectTimeout)
	if err := handover.Notify("READY=1"); err != nil {
		k.Logf("%v", err)
	}
	return k.Run(ctx, socket)
}

// avoidOOMKill exempts the keeper from the OOM killer. It needs CAP_SYS_RESOURCE.
func avoidOOMKill(errs io.Writer) {
	if err := os.WriteFile("/proc/self/oom_score_adj", []byte("-1000"), 0); err != nil {
		fmt.Fprintf(errs, "shardwell-keeper: cannot disable the OOM killer: %v\n", err)
	}
}
