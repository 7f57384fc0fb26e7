package writeback

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore"
)

// savedFormat follows the random part in the ID of a Put or Copy, and holds an [objstore.Saved]. The journal's format
// has no field for that.
const savedFormat = "-%x-%o-%x"

// chosenFormat follows savedFormat if the file has [objstore.Saved.Chosen]. It ends with the mode of savedFormat.
const chosenFormat = "-%x-%x-%x-%o-%o"

// keepsKeySuffix ends the ID if the file has [objstore.Saved.KeepsKey]. The formats stop before it.
const keepsKeySuffix = "-k"

func recordSaved(op *journal.Op, s objstore.Saved) {
	random, _, _ := strings.Cut(op.ID, "-")
	op.ID = random + formatSaved(s)
	if s.KeepsKey && op.Kind == journal.Put {
		op.ID += keepsKeySuffix
	}
}

func formatSaved(s objstore.Saved) string {
	var opened int64
	if !s.Opened.IsZero() {
		opened = s.Opened.UnixNano()
	}
	c := s.Chosen
	if c.Fields == 0 {
		return fmt.Sprintf(savedFormat, opened, s.Mode, s.FileTime)
	}
	// A node that reads only savedFormat gives the file its own group, which must gain nothing over the others.
	others := s.Mode & 0o007
	plain := s.Mode
	if c.Sets(objstore.FieldGID) {
		plain &^= 0o070 &^ (others << 3)
	}
	return fmt.Sprintf(savedFormat+chosenFormat, opened, plain, s.FileTime,
		c.Fields, c.To.UID, c.To.GID, c.To.Mode, s.Mode)
}

func savedOf(op *journal.Op) (s objstore.Saved) {
	var opened int64
	_, record, _ := strings.Cut(op.ID, "-")
	c := &s.Chosen
	_, _ = fmt.Sscanf("-"+record, savedFormat+chosenFormat, &opened, &s.Mode, &s.FileTime, // a record can end early
		&c.Fields, &c.To.UID, &c.To.GID, &c.To.Mode, &s.Mode)
	s.KeepsKey = strings.HasSuffix(op.ID, keepsKeySuffix)
	if opened != 0 {
		s.Opened = time.Unix(0, opened)
	}
	return s
}

// OpenedAt implements [objstore.Namespace.OpenedAt].
func (c *Client) OpenedAt(ctx context.Context, key string) (time.Time, error) {
	v, err := c.viewOfKey(ctx, key)
	if err != nil {
		return time.Time{}, err
	}
	if last := v.Last(key); last != nil {
		return savedOf(&last.Op).Opened, nil
	}
	w, err := c.link.writer()
	if err != nil {
		return time.Time{}, err
	}
	return w.OpenedAt(ctx, key)
}

// SetMode implements [objstore.Namespace.SetMode]. It waits for the upload, unless the call would change no file.
func (c *Client) SetMode(ctx context.Context, key string, from, to uint32) error {
	if (from^to)&0o777 == 0 && objstore.Withheld(to) == 0 {
		return nil
	}
	w, err := c.link.writer()
	if err != nil {
		return err
	}
	if err := c.await(ctx); err != nil {
		return err
	}
	return w.SetMode(ctx, key, from, to)
}

// SetPermissions implements [objstore.PermissionSetter] for a directory origin.
func (c *Client) SetPermissions(ctx context.Context, key string, owner uint32, change objstore.PermissionChange) error {
	w, err := c.link.writer()
	if err != nil {
		return err
	}
	setter, ok := w.(objstore.PermissionSetter)
	if !ok {
		return fmt.Errorf("change the owner of %q: %w", key, errors.ErrUnsupported)
	}
	if err := c.await(ctx); err != nil {
		return err
	}
	return setter.SetPermissions(ctx, key, owner, change)
}
