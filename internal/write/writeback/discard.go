package writeback

import (
	"context"
	"crypto/rand"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/internal/write/journal"
)

// Discard drops the failing changes of a stuck upload. See [journal.State.Discard] for what happens to the other
// pending changes. Afterwards, all existing clients of the prefix refuse changes, so that a job does not delete an old
// checkpoint in the belief that it has saved a newer one. The error is EBUSY if the upload is not failing.
//
// If the origin refuses the failing change and c asks for another encryption, Discard keeps that change, and gives c's
// encryption to all changes that share the old one. It never removes an encryption.
func (c *Client) Discard(ctx context.Context) error {
	stuck, err := c.link.log.Read(ctx)
	if err != nil {
		return err
	}
	if stuck.Error == "" || len(stuck.Pending()) == 0 {
		return syscall.EBUSY
	}
	lost := c.worker.unreadable(ctx, stuck.Pending())
	if ctx.Err() != nil {
		return ctx.Err()
	}
	old, recorded := stuck.EncryptionAt(stuck.Head())
	isRefused := recorded && strings.Contains(stuck.Error, encryptionNote)
	reencrypts := isRefused && c.link.Encryption.Algorithm != "" && c.link.Encryption != old
	if !reencrypts {
		lost[stuck.Pending()[0].ID] = true
	}
	generation := rand.Text()
	_, err = c.link.update(ctx, func(s *journal.State) error {
		switch {
		case s.Generation == generation:
		case s.Generation != stuck.Generation || s.Head() != stuck.Head():
			return syscall.EBUSY
		default:
			if reencrypts {
				s.ReplaceEncryption(old, c.link.Encryption)
			}
			s.Discard(generation, c.link.Prefix, lost)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if reencrypts {
		c.worker.service.cfg.Logger.Warn("replaced the encryption of the files that go to lost+found",
			"old", describe(old), "new", describe(c.link.Encryption))
	}
	for _, op := range stuck.Pending() {
		if lost[op.ID] {
			c.worker.service.cfg.Logger.Warn("discarded a change that cannot be uploaded", "key", op.Key)
		}
	}
	return c.link.log.AwaitVisible(ctx)
}

// unreadable returns the IDs of the operations whose content no holder serves. It reads only the start
// of each file, so damage further on stops the upload again.
func (pw *prefixWorker) unreadable(ctx context.Context, ops []journal.Op) map[string]bool {
	ids := make(map[string]bool)
	var mu sync.Mutex
	var group errgroup.Group
	group.SetLimit(parallelTasks)
	for _, op := range ops {
		if op.Kind != journal.Put || op.Done || op.Size == 0 || op.LinkTarget != "" {
			continue
		}
		group.Go(func() error {
			_, err := pw.content(ctx, &op).ReadAt(make([]byte, 1), 0)
			mu.Lock()
			defer mu.Unlock()
			ids[op.ID] = err != nil
			return nil
		})
	}
	_ = group.Wait() // the errors are in ids
	return ids
}
