package writable_test

import (
	"context"
	"io"
	"os"
	"testing"

	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/objstore"
)

// A keyedOrigin reports an error for each object that is created without the key of the original.
type keyedOrigin struct {
	objstore.Publisher
	t               *testing.T
	keyErr, copyErr error
	hasKey          bool
}

func (o keyedOrigin) EncryptedLike(context.Context, objstore.Info) (objstore.Publisher, error) {
	o.hasKey = true
	return o, o.keyErr
}

func (o keyedOrigin) Copy(ctx context.Context, from objstore.Info, to, previous string) (objstore.Info, error) {
	if o.copyErr != nil {
		return objstore.Info{}, o.copyErr
	}
	o.check(to, from.Size)
	return o.Publisher.Copy(ctx, from, to, previous)
}

func (o keyedOrigin) Put(ctx context.Context, key string, content *io.SectionReader, previous string, saved objstore.Saved) (objstore.Info, error) {
	o.check(key, content.Size())
	return o.Publisher.Put(ctx, key, content, previous, saved)
}

func (o keyedOrigin) check(key string, size int64) {
	if size == int64(len("secret")) && !o.hasKey {
		o.t.Errorf("%s lacks the key of the original", key)
	}
}

func TestPreviousVersionKeepsItsKey(t *testing.T) {
	for name, c := range map[string]struct {
		keyErr, copyErr error
		stored          string
		copies          []string
	}{
		"at the origin":    {nil, nil, "x", []string{"secret"}},
		"through the node": {nil, objstore.ErrInvalid, "x", []string{"secret"}},
		"unknown key":      {objstore.ErrPermission, nil, "secret", nil},
		"only cached":      {objstore.ErrChanged, nil, "secret", nil},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMount(t)
			m.keys.Store(&keyedOrigin{Publisher: m.writer(), t: t, keyErr: c.keyErr, copyErr: c.copyErr})
			m.ok(os.Mkdir(m.origin+writable.UnsavedDir, 0o700))
			m.ok(os.WriteFile(m.origin+"f", []byte("secret"), 0o644))
			_ = m.python(`os.write(os.open("f", os.O_WRONLY|os.O_TRUNC), b"x"); os.kill(os.getpid(), 9)`).Run()
			m.sync()
			m.wantStored("f", c.stored)
			m.wantCopies("previous-*", c.copies...)
		})
	}
}
