package pods_test

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// unique returns a bucket name or prefix that earlier runs in this cluster have not used.
func unique(name string) string { return fmt.Sprintf("run%d-%s", env.run, name) }

// makeBucket creates a versioned bucket.
func makeBucket(ctx context.Context, name string) error {
	if err := env.origin.MakeBucket(ctx, name); err != nil {
		return err
	}
	client, err := env.origin.Client()
	if err != nil {
		return err
	}
	return client.EnableVersioning(ctx, name)
}

// files maps relative object names to their SHA-256 sums.
type files map[string]string

// put writes n objects under unique(prefix). Their contents depend on the key and the size.
func put(t *testing.T, prefix string, n int, size int64) files {
	t.Helper()
	return putIn(t, bucket, prefix, n, size)
}

// putIn is like put for a given bucket.
func putIn(t *testing.T, bucket, prefix string, n int, size int64) files {
	t.Helper()
	out := files{}
	for i := range n {
		name := fmt.Sprintf("part-%04d.bin", i)
		key := unique(prefix) + "/" + name
		r := dataset.Random{Seed: uint64(crc32.ChecksumIEEE([]byte(key))) + uint64(size), Size: size}
		sum := sha256.New()
		_, err := env.origin.Put(t.Context(), bucket, key, io.TeeReader(r.Reader(), sum), size)
		must(t, err)
		out[name] = hex.EncodeToString(sum.Sum(nil))
	}
	return out
}

// check returns a script that verifies that dir contains exactly these files.
func (f files) check(dir string) string {
	var b strings.Builder
	b.WriteString("set -e; cd " + dir + "; sha256sum -c - <<'EOF' >/dev/null\n")
	for _, name := range slices.Sorted(maps.Keys(f)) {
		fmt.Fprintf(&b, "%s  %s\n", f[name], name)
	}
	fmt.Fprintf(&b, "EOF\n[ $(find . -type f | wc -l) = %d ]\necho verified\n", len(f))
	return b.String()
}

// objects reads the objects under a prefix directly from the origin.
func objects(t *testing.T, bucket, prefix string) files {
	t.Helper()
	client, err := env.origin.Client()
	must(t, err)
	f := files{}
	for info := range client.ListObjectsIter(t.Context(), bucket, minio.ListObjectsOptions{Prefix: prefix + "/", Recursive: true}) {
		must(t, info.Err)
		object, err := client.GetObject(t.Context(), bucket, info.Key, minio.GetObjectOptions{})
		must(t, err)
		sum := sha256.New()
		_, err = io.Copy(sum, object)
		must(t, errors.Join(err, object.Close()))
		f[strings.TrimPrefix(info.Key, prefix+"/")] = hex.EncodeToString(sum.Sum(nil))
	}
	return f
}

func wantObjects(t *testing.T, bucket, prefix string, want files) {
	t.Helper()
	got := objects(t, bucket, prefix)
	if len(want) > 0 {
		delete(got, "") // the directory marker of a provisioned volume
	}
	if !maps.Equal(got, want) {
		t.Errorf("s3://%s/%s contains %v, want %v", bucket, prefix, got, want)
	}
}

// requests returns the completed origin requests under unique(prefix).
func requests(prefix string) origin.Requests {
	return env.origin.Requests().Where(func(r origin.Request) bool { return strings.HasPrefix(r.Key, unique(prefix)+"/") })
}

// wantOriginBytes checks the total that the origin has sent for a prefix. Only hedges, which a loaded machine
// provokes, may account for an excess. TestCostOfHedges in e2e bounds them.
func wantOriginBytes(t *testing.T, prefix string, want int64) {
	t.Helper()
	all := requests(prefix)
	extra := all.Where(func(r origin.Request) bool { return r.Hedge }).Bytes()
	if got := all.Bytes(); got < want || got > want+extra {
		t.Errorf("the origin sent %d bytes (%d in hedges), want %d; repeated: %q", got, extra, want, all.Twice())
	}
}

// A gate blocks the origin's responses for one object.
type gate struct {
	reached atomic.Bool
	opened  chan struct{}
	open    func()
}

// gates maps object keys to their *gate.
var gates sync.Map

// blockReads blocks GET requests for unique(key) until the gate is opened or the test ends.
func blockReads(t *testing.T, key string) *gate {
	g := &gate{opened: make(chan struct{})}
	g.open = sync.OnceFunc(func() { close(g.opened) })
	gates.Store(unique(key), g)
	t.Cleanup(g.open)
	return g
}

func injectFault(r origin.Request) *origin.Fault {
	value, ok := gates.Load(r.Key)
	if !ok || r.Op != origin.OpGet {
		return nil
	}
	g := value.(*gate)
	g.reached.Store(true)
	return &origin.Fault{Hang: g.opened}
}
