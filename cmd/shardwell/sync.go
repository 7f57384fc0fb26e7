package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/printable"
	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/internal/write/writeback"
)

// maxSyncPoll bounds the time between queries, each of which can cost an origin request.
const maxSyncPoll = time.Second

func newSync(s streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "sync DIR",
		Short: "Wait until saved files are in the bucket",
		Long: `Wait until the origin has every change that any node made to the writable mount at DIR before this
command. It needs only access to DIR, so it works in an unprivileged container. If the upload keeps
failing for 30 seconds, the command prints the reason and fails; the nodes keep trying.
A file whose close is waiting on this mount counts as such a change, and so do the logs of this mount.
If the mount has set aside or dropped files since the last sync, the command names them and fails once.

If the cause cannot be repaired, --discard drops the failing changes and all pending deletions, so
the bucket keeps its last good checkpoint. All intact files that follow the failing change go to
lost+found. Every mount of the prefix must then be mounted again. If the bucket refuses the
failing file and DIR has another --sse, the file is kept too: all files with its encryption get DIR's.

On a mount with --archive, the command also waits until the archive has every file of the directory.`,
		Example: `  python train.py /ckpt && shardwell sync /ckpt`,
		Args:    exactArgs("DIR"),
	}
	discard := cmd.Flags().Bool("discard", false, "permanently drop the failing changes of a stuck upload")
	run := func(cmd *cobra.Command, args []string) error {
		first, err := uploadProgress(args[0], "")
		if err != nil {
			return err
		}
		if *discard {
			return discardUpload(s, args[0], first)
		}
		if err := awaitUpload(cmd.Context(), s, args[0], first); err != nil {
			return err
		}
		fmt.Fprintf(s.err, "%s has all changes to %s\n", cmp.Or(first.Archive, "the origin"), args[0])
		return nil
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return whileResponsive(cmd.Context(), args[0], reconnectTimeout, func() error { return run(cmd, args) })
	}
	return cmd
}

// uploadProgress reads [writable.ProgressXattr] with a suffix.
func uploadProgress(dir, suffix string) (p writable.Progress, err error) {
	buf := make([]byte, 16<<10)
	n, err := 0, error(unix.EINTR)
	for errors.Is(err, unix.EINTR) {
		n, err = unix.Getxattr(dir, writable.ProgressXattr+suffix, buf)
	}
	switch {
	case errors.Is(err, unix.ENODATA) || errors.Is(err, unix.ENOTSUP):
		return p, usagef("%s is not a writable Shardwell mount", dir)
	case errors.Is(err, unix.EIO):
		return p, fmt.Errorf("%s: cannot read the journal: see the node's log", dir)
	case err != nil:
		return p, accessError(dir, err)
	}
	err = json.Unmarshal(buf[:n], &p)
	if err == nil && p.Fatal != "" {
		err = fmt.Errorf("%s: %s", dir, printable.String(p.Fatal))
	}
	return p, err
}

func awaitUpload(ctx context.Context, s streams, dir string, first writable.Progress) (err error) {
	meter := newMeter(s.err, "uploaded")
	defer meter.stop()
	start := time.Now()
	for p, healthy := first, start; err == nil; p, err = uploadProgress(dir, fmt.Sprint(".", first.End)) {
		first.End = cmp.Or(first.End, p.End)
		meter.set(max(0, first.Bytes-p.Bytes), first.Bytes)
		switch {
		case p.Changes == 0:
			return nil
		case p.Error == "":
			healthy = time.Now()
		case time.Since(healthy) > writeback.StuckTimeout:
			return fmt.Errorf("the upload of %s is stuck: %s", count(p.Changes, "change"), printable.String(p.Error))
		}
		if backoff.Sleep(ctx, min(10*time.Millisecond+time.Since(start)/50, maxSyncPoll)) != nil { // adds at most 2%
			return ctx.Err()
		}
	}
	return err
}

func discardUpload(s streams, dir string, p writable.Progress) error {
	switch err := unix.Setxattr(dir, writable.DiscardXattr, []byte("1"), 0); {
	case errors.Is(err, unix.EBUSY) && p.Error != "":
		return fmt.Errorf("--discard drops only what peer durability has queued, so the upload is still stuck: %s",
			printable.String(p.Error))
	case errors.Is(err, unix.EBUSY):
		return errors.New("the upload of this mount is not stuck, so nothing was discarded")
	case errors.Is(err, unix.ENOTSUP):
		return usagef("--discard requires the root directory of the mount")
	case err != nil:
		return fmt.Errorf("%s: %w", dir, err)
	}
	fmt.Fprintf(s.err, "discarded the failing changes, which the node's log names; mount %s again on every node, "+
		"run `shardwell sync` and look for lost+found\n", dir)
	return nil
}
