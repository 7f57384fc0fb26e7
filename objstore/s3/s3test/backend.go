package s3test

import (
	"crypto/md5"
	"encoding/hex"
	"errors"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/johannesboyne/gofakes3"
)

// backend stores each uploaded object version in its own immutable file.
type backend struct {
	dir string // "" refuses uploads

	mu      sync.Mutex
	serial  int64
	buckets map[string]*bucket
}

// A bucket is guarded by backend.mu.
type bucket struct {
	objects map[string]*object
	keys    []string // sorted; nil after a change
	created time.Time
}

// An object is an immutable version.
type object struct {
	path string // the file with the content, if data is nil
	data io.ReaderAt
	size int64
	hash []byte // the ETag; for a file, the MD5 of the content
	time time.Time
	meta map[string]string
}

var _ gofakes3.Backend = (*backend)(nil)

// find looks up an object. The caller holds b.mu.
func (b *backend) find(bucketName, key string) (*object, error) {
	bk, ok := b.buckets[bucketName]
	if !ok {
		return nil, gofakes3.BucketNotFound(bucketName)
	}
	o, ok := bk.objects[key]
	if !ok {
		return nil, gofakes3.KeyNotFound(key)
	}
	return o, nil
}

// put stores a new version and returns its ETag.
func (b *backend) put(
	bucketName, key string, meta map[string]string, input io.Reader, cond *gofakes3.PutConditions,
) (etag string, err error) {
	if b.dir == "" {
		return "", gofakes3.ErrMethodNotAllowed
	}
	b.mu.Lock()
	b.serial++
	path := filepath.Join(b.dir, "object-"+strconv.FormatInt(b.serial, 10))
	b.mu.Unlock()
	o, err := writeObject(path, meta, input)
	if err != nil {
		return "", err
	}
	if err := b.insert(bucketName, key, o, cond); err != nil {
		_ = o.remove() // report the cause instead
		return "", err
	}
	return hex.EncodeToString(o.hash), nil
}

// insert makes o the current version of key if cond, which may be nil, holds.
func (b *backend) insert(bucketName, key string, o *object, cond *gofakes3.PutConditions) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	bk, ok := b.buckets[bucketName]
	if !ok {
		return gofakes3.BucketNotFound(bucketName)
	}
	old := bk.objects[key]
	if cond != nil {
		info := &gofakes3.ConditionalObjectInfo{Exists: old != nil}
		if old != nil {
			info.Hash = old.hash
		}
		if err := gofakes3.CheckPutConditions(cond, info); err != nil {
			return err
		}
	}
	bk.objects[key] = o
	if old == nil {
		bk.keys = nil
	} else {
		_ = old.remove() // a failure only leaks disk space
	}
	return nil
}

// remove deletes the file of o, if it has one.
func (o *object) remove() error {
	if o.data != nil {
		return nil
	}
	return os.Remove(o.path)
}

// open returns n bytes of o from offset off.
func (o *object) open(off, n int64) (io.ReadCloser, error) {
	if o.data != nil {
		return io.NopCloser(io.NewSectionReader(o.data, off, n)), nil
	}
	f, err := os.Open(o.path)
	if err != nil {
		return nil, err
	}
	if _, err := f.Seek(off, io.SeekStart); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &contents{R: f, N: n, file: f}, nil
}

func writeObject(path string, meta map[string]string, input io.Reader) (*object, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	hash := md5.New()
	size, err := io.Copy(io.MultiWriter(f, hash), input)
	err = errors.Join(err, f.Close())
	if err != nil {
		return nil, errors.Join(err, os.Remove(path))
	}
	return &object{path: path, size: size, hash: hash.Sum(nil), time: time.Now().UTC(), meta: maps.Clone(meta)}, nil
}

// describe returns the metadata of o for gofakes3.
func (o *object) describe(key string) *gofakes3.Object {
	meta := maps.Clone(o.meta)
	if meta == nil {
		meta = make(map[string]string)
	}
	if meta["Content-Type"] == "" {
		meta["Content-Type"] = "application/octet-stream"
	}
	meta["Last-Modified"] = o.time.Format(http.TimeFormat)
	return &gofakes3.Object{Name: key, Metadata: meta, Size: o.size, Hash: o.hash, Contents: http.NoBody}
}

func (b *backend) HeadObject(bucketName, key string) (*gofakes3.Object, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	o, err := b.find(bucketName, key)
	if err != nil {
		return nil, err
	}
	return o.describe(key), nil
}

func (b *backend) GetObject(bucketName, key string, want *gofakes3.ObjectRangeRequest) (*gofakes3.Object, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	o, err := b.find(bucketName, key)
	if err != nil {
		return nil, err
	}
	rng, err := want.Range(o.size)
	if err != nil {
		return nil, err
	}
	off, n := int64(0), o.size
	if rng != nil {
		off, n = rng.Start, rng.Length
	}
	body, err := o.open(off, n)
	if err != nil {
		return nil, err
	}
	result := o.describe(key)
	result.Range = rng
	result.Contents = body
	return result, nil
}

// contents is a range of a file. Its WriteTo lets net/http use sendfile.
type contents struct {
	io.LimitedReader
	file *os.File
}

func (c *contents) WriteTo(w io.Writer) (int64, error) { return io.Copy(w, &c.LimitedReader) }

func (c *contents) Close() error { return c.file.Close() }

func (b *backend) PutObject(
	bucketName, key string, meta map[string]string, input io.Reader, size int64, cond *gofakes3.PutConditions,
) (gofakes3.PutObjectResult, error) {
	_, err := b.put(bucketName, key, meta, input, cond)
	return gofakes3.PutObjectResult{}, err
}

func (b *backend) DeleteObject(bucketName, key string) (gofakes3.ObjectDeleteResult, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	bk, ok := b.buckets[bucketName]
	if !ok {
		return gofakes3.ObjectDeleteResult{}, gofakes3.BucketNotFound(bucketName)
	}
	if o, ok := bk.objects[key]; ok {
		delete(bk.objects, key)
		bk.keys = nil
		return gofakes3.ObjectDeleteResult{}, o.remove()
	}
	return gofakes3.ObjectDeleteResult{}, nil
}

func (b *backend) DeleteMulti(bucketName string, keys ...string) (gofakes3.MultiDeleteResult, error) {
	var result gofakes3.MultiDeleteResult
	for _, key := range keys {
		if _, err := b.DeleteObject(bucketName, key); err != nil {
			result.Error = append(result.Error, gofakes3.ErrorResultFromError(err))
			continue
		}
		result.Deleted = append(result.Deleted, gofakes3.ObjectID{Key: key})
	}
	return result, nil
}

func (b *backend) CopyObject(
	srcBucket, srcKey, dstBucket, dstKey string, meta map[string]string,
) (gofakes3.CopyObjectResult, error) {
	return gofakes3.CopyObject(b, srcBucket, srcKey, dstBucket, dstKey, meta)
}

// sorted returns the keys in order. The caller holds backend.mu. The slice is immutable.
func (bk *bucket) sorted() []string {
	if bk.keys == nil {
		bk.keys = slices.Sorted(maps.Keys(bk.objects))
	}
	return bk.keys
}
