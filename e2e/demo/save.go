package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/internal/mount"
)

// saveAndRestore saves a checkpoint on the last node, kills that node and restores on the others.
func (d *demo) saveAndRestore(ctx context.Context) error {
	dirOf := func(m *member) string { return filepath.Join(m.dir, "checkpoints") }
	for _, m := range d.nodes.all {
		if err := os.Mkdir(dirOf(m), 0o700); err != nil {
			return err
		}
		reply, err := m.client.Mount(ctx, mount.Request{URI: "s3://" + bucketName + "/run", Dir: dirOf(m),
			Options: map[string]string{"writable": "true", "durability": "peer"}})
		// The demo's S3 server also causes a warning about conflicts, which one writer cannot have.
		if err == nil && strings.Contains(reply.Warning, "using bucket durability") {
			err = errors.New(reply.Warning)
		}
		if err != nil {
			return m.wrapError(ctx, "mount", err)
		}
	}
	const name = "step-2000.bin"
	last, data := len(d.nodes.all)-1, d.source.checkpoint.data
	writer, start := d.nodes.all[last], time.Now()
	if err := os.WriteFile(filepath.Join(dirOf(writer), name), data, 0o600); err != nil {
		return writer.wrapError(ctx, "save", err)
	}
	fmt.Fprintf(d.Result, "\n%s saved %s with a replica on a peer in %.2f s, and was then killed.\n",
		writer.name, megabytes(int64(len(data))), time.Since(start).Seconds())
	if err := errors.Join(writer.process.Process.Kill(), writer.client.Close()); err != nil {
		return err
	}
	<-writer.exited
	d.nodes.all = d.nodes.all[:last]

	sent, start := d.origin.Counter.Bytes.Load(), time.Now()
	var group errgroup.Group
	for _, m := range d.nodes.all {
		group.Go(func() error { return compare(ctx, filepath.Join(dirOf(m), name), data) })
	}
	if err := group.Wait(); err != nil {
		return err
	}
	fmt.Fprintf(d.Result, "%s restored it in %.2f s, with %s from the origin.\n",
		nodes(last), time.Since(start).Seconds(), megabytes(d.origin.Counter.Bytes.Load()-sent))

	d.logf("waiting for another node to take over the upload")
	if out, err := exec.CommandContext(ctx, d.Executable, "sync", dirOf(d.nodes.all[0])).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	took, hash := time.Since(start), sha256.New()
	if err := download(ctx, d.origin.URL()+"/"+bucketName+"/run/"+name, hash); err != nil {
		return err
	} else if [sha256.Size]byte(hash.Sum(nil)) != sha256.Sum256(data) {
		return fmt.Errorf("%s in the bucket: %w", name, errDiffers)
	}
	fmt.Fprintf(d.Result, "The bucket had the checkpoint %.0f s after the kill.\n", took.Seconds())
	return nil
}
