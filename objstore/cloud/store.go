package cloud

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
	"github.com/shardwell/shardwell/objstore/writer"
)

// maxPageEntries is the largest page of GCS, and the default of [objstore.ListRequest].
const maxPageEntries = 1000

// A Store reads one bucket. It is safe for concurrent use.
type Store struct {
	bucket Bucket
	reader Reader // bucket, unless a peer has delegated the request
	uri    string // of the bucket, for errors
	traits objstore.Traits
}

var (
	_ objstore.Store     = (*Store)(nil)
	_ objstore.Presigner = (*Store)(nil)
)

// NewStore returns a store for a bucket of client. It fails like [Client.Bucket].
func NewStore(client Client, scheme, name string) (*Store, error) {
	bucket, err := client.Bucket(name)
	if err != nil {
		return nil, err
	}
	uri := scheme + "://" + name + "/"
	return &Store{bucket: bucket, reader: bucket, uri: uri, traits: objstore.TraitsOf(scheme)}, nil
}

// fail adds the operation and the object to err, which may be nil.
func (s *Store) fail(op objstore.Op, key string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s %s%s: %w", op, s.uri, key, err)
}

// checkName returns an error of the given class if no object can have the name key.
func (s *Store) checkName(key string, class error) error {
	err := s.bucket.CheckName(key)
	if key == "" || !utf8.ValidString(key) {
		err = errors.New("a name must be UTF-8 and not empty")
	}
	if err != nil {
		return fmt.Errorf("%w: %w", class, err)
	}
	return nil
}

// Get implements [objstore.Store].
func (s *Store) Get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	r := s.newRead(key, etag)
	r.Offset = off
	r.Size = n
	body, err := s.get(ctx, r)
	return body, s.fail(objstore.OpGet, key, err)
}

// newRead returns a Read of the version with the given tag.
func (s *Store) newRead(key, tag string) Read {
	content := chunk.ContentTag(tag)
	if content != tag && s.traits.WithVersionID(content) == tag {
		return Read{Key: key, Version: content, MayBeOld: true}
	}
	return Read{Key: key, Version: tag}
}

func (s *Store) get(ctx context.Context, r Read) (io.ReadCloser, error) {
	if r.Offset < 0 || r.Size <= 0 || r.Version == "" {
		return nil, Invalid("range [%d, +%d) of version %q", r.Offset, r.Size, r.Version)
	}
	if err := s.checkName(r.Key, objstore.ErrInvalid); err != nil {
		return nil, err
	}
	res, err := s.reader.Download(ctx, r)
	if errors.Is(err, objstore.ErrNotExist) { // the version existed when it was looked up
		return nil, objstore.ErrChanged
	}
	if err != nil {
		return nil, err
	}
	if err := checkContent(ctx, r, res); err != nil {
		_ = res.Body.Close() // read-only
		return nil, err
	}
	return httpio.Exact(res.Body, r.Size), nil
}

// checkContent verifies that res has exactly what r selects.
func checkContent(ctx context.Context, r Read, res Response) error {
	switch res.Version {
	case r.Version:
	case "":
		return ErrNotFromStore
	default:
		return objstore.ErrChanged
	}
	err := httpio.CheckRange(res.StatusCode, res.Header, r.Offset, r.Size)
	if errors.Is(err, httpio.ErrRangeIgnored) {
		return Invalid("%w", err)
	}
	if err != nil {
		return err
	}
	return objstore.CheckSize(ctx, httpio.ObjectSize(res.Header))
}

// Head implements [objstore.Store].
func (s *Store) Head(ctx context.Context, key string) (objstore.Info, error) {
	object, err := s.stat(ctx, key)
	return object.Info, s.fail(objstore.OpHead, key, err)
}

func (s *Store) stat(ctx context.Context, key string) (writer.Object, error) {
	if err := s.checkName(key, objstore.ErrNotExist); err != nil {
		return writer.Object{}, err
	}
	object, err := s.reader.Stat(ctx, key)
	if err != nil {
		return writer.Object{}, err
	}
	object.Info, err = complete(object.Info, object.User)
	return object, err
}

// complete validates the description of an object, and sets its time and link target from its marks.
func complete(info objstore.Info, marks map[string]string) (objstore.Info, error) {
	if info.ETag == "" || len(info.ETag) > chunk.MaxETagBytes || strings.Contains(info.ETag, `"`) ||
		info.Size < 0 || info.Size > chunk.MaxObjectBytes || len(info.Key) > chunk.MaxKeyBytes {
		return objstore.Info{}, fmt.Errorf("%w (invalid name, version or size of an object)", ErrNotFromStore)
	}
	info.LinkTarget = writer.LinkTarget(info.Size, marks[writer.LinkMark])
	info.FileTime = writer.FileTime(marks[writer.FileTimeMark])
	info.WriteID = writer.WriteID(marks[writer.WriteIDMark])
	made, err := time.Parse(time.RFC3339Nano, marks[writer.MadeMark])
	if err == nil {
		info.ModTime = made.UTC()
	} else {
		info.ModTime = info.ModTime.Truncate(time.Second).UTC() // some responses have only seconds
	}
	return info, nil
}

// List implements [objstore.Store].
func (s *Store) List(ctx context.Context, req objstore.ListRequest) (objstore.Page, error) {
	page, err := s.list(ctx, req)
	return page, s.fail(objstore.OpList, req.Prefix, err)
}

func (s *Store) list(ctx context.Context, req objstore.ListRequest) (objstore.Page, error) {
	if !utf8.ValidString(req.Prefix) {
		return objstore.Page{}, nil
	}
	if req.Limit <= 0 || req.Limit > maxPageEntries {
		req.Limit = maxPageEntries
	}
	page, err := s.reader.List(ctx, req)
	switch {
	case errors.Is(err, objstore.ErrNotExist):
		return objstore.Page{}, objstore.ErrNoBucket
	case err != nil:
		return objstore.Page{}, err
	case page.Next != "" && page.Next == req.Token:
		return objstore.Page{}, errors.New("the listing does not advance")
	}
	// Azure reads a backslash in a prefix as a slash.
	foreign := func(name string) bool { return !strings.HasPrefix(name, req.Prefix) }
	page.Prefixes = slices.DeleteFunc(page.Prefixes, foreign)
	page.Objects = slices.DeleteFunc(page.Objects, func(o objstore.Info) bool { return foreign(o.Key) })
	for i, info := range page.Objects {
		page.Objects[i], err = complete(info, nil)
		if err != nil {
			return objstore.Page{}, err
		}
	}
	return page, nil
}

// Presign implements [objstore.Presigner].
func (s *Store) Presign(_ context.Context, key, etag string, ttl time.Duration) (string, error) {
	return s.sign(http.MethodGet, key, etag, ttl)
}

// PresignHead implements [objstore.Presigner].
func (s *Store) PresignHead(_ context.Context, key string, ttl time.Duration) (string, error) {
	return s.sign(http.MethodHead, key, "", ttl)
}

// PresignList implements [objstore.Presigner]. It always returns [errors.ErrUnsupported], because neither GCS nor Azure
// can sign a URL for a single page of the listings that List uses.
func (s *Store) PresignList(context.Context, objstore.ListRequest, time.Duration) (string, error) {
	return "", errors.ErrUnsupported
}

func (s *Store) sign(method, key, version string, ttl time.Duration) (string, error) {
	if s.checkName(key, objstore.ErrInvalid) != nil || HasDotSegment(key) {
		return "", errors.ErrUnsupported
	}
	return s.bucket.Sign(method, s.newRead(key, version), ttl)
}

// WithPresignedURL returns a store that can make only the request that a peer has signed. If the URL is unusable or the
// origin refuses it, requests fail with [objstore.ErrCredentials], which makes the peer ask the origin itself.
func (s *Store) WithPresignedURL(signed chunk.PresignedURL) objstore.Store {
	return &Store{bucket: s.bucket, reader: delegated{s.bucket, signed}, uri: s.uri, traits: s.traits}
}

// delegated is a Reader with a presigned URL in place of credentials.
type delegated struct {
	Bucket
	signed chunk.PresignedURL
}

func (d delegated) Download(ctx context.Context, r Read) (Response, error) {
	reader, err := d.Signed(d.signed.Secret(), r.Key)
	if err != nil {
		return Response{}, err
	}
	res, err := reader.Download(ctx, r)
	return res, asUnusable(err)
}

func (d delegated) Stat(ctx context.Context, key string) (writer.Object, error) {
	reader, err := d.Signed(d.signed.Secret(), key)
	if err != nil {
		return writer.Object{}, err
	}
	object, err := reader.Stat(ctx, key)
	return object, asUnusable(err)
}

func (delegated) List(context.Context, objstore.ListRequest) (objstore.Page, error) {
	return objstore.Page{}, BadCredentials("a listing cannot be presigned")
}

// asUnusable converts a refusal to [objstore.ErrCredentials], which blames the presigned URL and not the object. The
// URL may have expired, or be limited to other addresses.
func asUnusable(err error) error {
	for _, class := range []error{objstore.ErrPermission, objstore.ErrInvalid, ErrNotFromStore} {
		if errors.Is(err, class) {
			return fmt.Errorf("%w: the presigned URL was refused: %s", objstore.ErrCredentials, err.Error())
		}
	}
	return err
}
