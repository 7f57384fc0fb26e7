package stress

import (
	"bytes"
	"context"
	"crypto/md5"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/fuse/kernel"
)

// kubeletTimeout is the kubelet's timeout for a CSI call.
const kubeletTimeout = 2 * time.Minute

// A tenant is a namespace with its own prefix of the bucket. It is safe for concurrent use.
type tenant struct {
	run       *run
	namespace string

	mu      sync.Mutex
	nextPod int
	pods    map[string]string // by the path of their volume
}

// publish mounts the tenant's directory prefix in a new Pod, and returns the path.
func (t *tenant) publish(prefix string, attributes map[string]string) (string, error) {
	all := map[string]string{"bucketName": bucket, "prefix": t.key(prefix)}
	maps.Copy(all, attributes)
	ctx, cancel := context.WithTimeout(context.Background(), kubeletTimeout)
	defer cancel()
	return t.publishWith(ctx, all, nil)
}

// publishWithKeys is like publish for any prefix of the bucket, with the tenant's own credentials.
func (t *tenant) publishWithKeys(prefix string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), kubeletTimeout)
	defer cancel()
	attributes := map[string]string{"bucketName": bucket, "prefix": prefix, "consistency": "open"}
	return t.publishWith(ctx, attributes, secretWith(t.namespace))
}

// publishWith is like publish for any source. secrets may be nil.
func (t *tenant) publishWith(ctx context.Context, attributes, secrets map[string]string) (string, error) {
	t.mu.Lock()
	t.nextPod++
	pod := fmt.Sprint(t.namespace, "-", t.nextPod)
	t.mu.Unlock()
	all := map[string]string{"csi.storage.k8s.io/pod.namespace": t.namespace}
	maps.Copy(all, attributes)
	req, err := t.run.driver.Request(pod, all)
	if err != nil {
		return "", err
	}
	req.Readonly = all["writable"] != "true"
	req.Secrets = secrets
	_, err = t.run.driver.Node.NodePublishVolume(ctx, req)
	if err != nil && ctx.Err() == nil { // after a timeout, the volume may exist
		return "", err
	}
	if err == nil {
		// The origin runs in this process, which a POLL would freeze while it is queued behind requests to the origin.
		_ = kernel.DisablePoll(req.TargetPath) // the volume may be too busy, and works without this
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.pods == nil {
		t.pods = make(map[string]string)
	}
	t.pods[req.TargetPath] = pod
	return req.TargetPath, err
}

func (t *tenant) unpublish(path string) error {
	t.mu.Lock()
	pod := t.pods[path]
	delete(t.pods, path)
	t.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), kubeletTimeout)
	defer cancel()
	for {
		// Aborted means that a canceled publish is still running. CSI tells the caller to try again.
		if err := t.run.driver.Unpublish(ctx, pod); status.Code(err) != codes.Aborted {
			return err
		}
	}
}

func (t *tenant) unpublishAll() error { return t.unpublishExcept("") }

func (t *tenant) unpublishExcept(kept string) error {
	t.mu.Lock()
	pods := maps.Clone(t.pods)
	t.mu.Unlock()
	var errs []error
	for path := range pods {
		if path != kept {
			errs = append(errs, t.unpublish(path))
		}
	}
	return errors.Join(errs...)
}

func (t *tenant) key(name string) string { return t.namespace + "/" + name }

// put adds an object. Each name must be used only once, because it determines the ETag.
func (t *tenant) put(name string, data io.ReaderAt, size int64) error {
	return t.run.store.PutReader(bucket, t.key(name), data, size, fmt.Sprintf("%x", md5.Sum([]byte(name))))
}

// What the ordinary tenant uses. It is far below a fair share of each limit.
const (
	bystanderFiles      = 300
	bystanderOpenFiles  = 64
	bystanderReads      = 4
	bystanderWriteBytes = 256 << 10
)

// A bystander is the well-behaved tenant. Each of read, write and mount may have one caller at a time.
type bystander struct {
	*tenant
	rng      *rand.Rand // used by read
	objects  []dataset.Random
	readDir  string
	coldDir  string
	keysDir  string // like coldDir, with the tenant's own credentials
	writeDir string
	saves    int
}

// newBystander also returns the tenant if it fails, so that the caller can unpublish its volumes.
func newBystander(r *run, seed uint64) (b *bystander, err error) {
	b = &bystander{tenant: &tenant{run: r, namespace: "ordinary"}, rng: rand.New(rand.NewPCG(seed, seed))}
	for i := range bystanderFiles {
		object := dataset.Random{Seed: b.rng.Uint64(), Size: 1 + b.rng.Int64N(256<<10)}
		b.objects = append(b.objects, object)
		if err := b.put(fmt.Sprint("read/", i), object, object.Size); err != nil {
			return b, err
		}
	}
	b.readDir, err = b.publish("read", nil)
	if err != nil {
		return b, err
	}
	if err := b.put("cold/file", bytes.NewReader(nil), 0); err != nil {
		return b, err
	}
	b.coldDir, err = b.publish("cold", map[string]string{"consistency": "open"})
	if err != nil {
		return b, err
	}
	b.keysDir, err = b.publishWithKeys(b.key("cold"))
	if err != nil {
		return b, err
	}
	b.writeDir, err = b.publish("write", map[string]string{"writable": "true"})
	return b, err
}

func (b *bystander) read() error {
	if err := checkListing(b.readDir); err != nil {
		return err
	}
	for n, i := range b.rng.Perm(bystanderFiles)[:bystanderOpenFiles] {
		start := time.Now()
		f, err := os.Open(filepath.Join(b.readDir, fmt.Sprint(i)))
		if err != nil {
			return err
		}
		defer f.Close()
		if n >= bystanderReads {
			continue
		}
		if err := b.compare(f, b.objects[i], start); err != nil {
			return err
		}
	}
	return errors.Join(b.readCold(b.coldDir), b.readCold(b.keysDir))
}

// readCold reads an object that no node has seen, and so needs the origin.
func (b *bystander) readCold(dir string) error {
	object := dataset.Random{Seed: b.rng.Uint64(), Size: 1 + b.rng.Int64N(256<<10)}
	name := fmt.Sprint(object.Seed)
	if err := b.put("cold/"+name, object, object.Size); err != nil {
		return err
	}
	start := time.Now()
	f, err := os.Open(filepath.Join(dir, name))
	if err != nil {
		return err
	}
	defer f.Close()
	return errors.Join(b.compare(f, object, start), b.run.store.Delete(bucket, b.key("cold/"+name)))
}

// compare reads a file whose open began at start, and records the time that both took.
func (b *bystander) compare(f *os.File, want dataset.Random, start time.Time) error {
	err := dataset.Compare(f, want, want.Size)
	took := time.Since(start)
	r := b.run
	r.mu.Lock()
	defer r.mu.Unlock()
	if took > r.result.SlowestRead {
		r.result.SlowestRead = took
		r.result.SlowestReadDuring = fmt.Sprint(r.current)
	}
	return err
}

func checkListing(dir string) error {
	entries, err := os.ReadDir(dir)
	if err == nil && len(entries) != bystanderFiles {
		return fmt.Errorf("%s has %d entries, want %d", dir, len(entries), bystanderFiles)
	}
	return err
}

func (b *bystander) write() error {
	b.saves++
	path := filepath.Join(b.writeDir, fmt.Sprint("save", b.saves))
	want := bytes.Repeat([]byte{byte(b.saves)}, bystanderWriteBytes)
	save := []func(string, []byte, os.FileMode) error{os.WriteFile, writeAndExit}[b.saves%2]
	if err := save(path, want, 0o644); err != nil {
		return err
	}
	got, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if !bytes.Equal(got, want) {
		return fmt.Errorf("%s has the wrong content", path)
	}
	return os.Remove(path)
}

// writeAndExit is like [os.WriteFile] in a process that leaves the close to its exit. The node has to tell
// that from a kill.
func writeAndExit(path string, data []byte, _ os.FileMode) error {
	const program = `import os, sys; f = open(sys.argv[1], "wb", 0); f.write(sys.stdin.buffer.read()); os._exit(0)`
	cmd := exec.Command("python3", "-S", "-c", program, path)
	cmd.Stdin = bytes.NewReader(data)
	return cmd.Run()
}

// mount uses a new volume. Its uid keeps it from sharing the mount of read.
func (b *bystander) mount() error {
	dir, err := b.publish("read", map[string]string{"uid": "1000"})
	if err != nil {
		return err
	}
	return errors.Join(checkListing(dir), b.unpublish(dir))
}
