// Package azure is the [cloud.Provider] for Azure Blob Storage.
//
// A bucket is a container, and the endpoint names the storage account. The version of a blob is its ETag. The package
// uses Microsoft's libraries to find credentials, build and sign requests, and parse responses, but disables their
// retries. It stays on azblob 1.8.0, because later releases link Apache Arrow for a listing format that Shardwell does
// not use.
package azure

import (
	"bytes"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"regexp"
	"strings"
	"sync/atomic"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/policy"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/blob"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/sas"
	"golang.org/x/time/rate"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/cloud"
	"github.com/shardwell/shardwell/objstore/writer"
)

const (
	// maxNameRunes is the longest name of a blob.
	maxNameRunes = 1024
	// maxClockSkew is the largest clock difference that Azure accepts.
	maxClockSkew = 15 * time.Minute
	// folderMark is the metadata key of a blob that stands for a directory of the same name. Hadoop, BlobFuse and
	// accounts with a hierarchical namespace create such blobs. Shown as a file, the blob would hide the directory.
	folderMark = "hdi_isfolder"
)

var noRetries = policy.RetryOptions{MaxRetries: -1}

// A client implements [cloud.Client]. It is anonymous unless it has a shared key, a SAS or tokens.
type client struct {
	endpoint  string
	transport *cloud.Transport

	sharedKey *container.SharedKeyCredential
	sas       string // an encoded query
	tokens    *cloud.Tokens

	namespace atomic.Int32 // a namespace

	log         *slog.Logger
	tagWarnings rate.Sometimes // the rename of a directory can drop the tags of every blob
}

// Do implements [policy.Transporter]. It converts an error status to a classified error. It also limits the size of
// every response except blob content, because the library reads those responses into memory.
func (c *client) Do(req *http.Request) (*http.Response, error) {
	res, err := c.transport.Do(req, c.tokens)
	if err != nil {
		return nil, err
	}
	if res.StatusCode >= http.StatusMultipleChoices && res.StatusCode != http.StatusNotModified {
		defer res.Body.Close()
		return nil, c.failure(res)
	}
	switch query := req.URL.Query(); {
	case query.Get("comp") == "list":
		data, release, err := c.transport.ReadDocument(req.Context(), res.Body)
		_ = res.Body.Close() // read-only
		if err != nil {
			return nil, err
		}
		context.AfterFunc(req.Context(), release) // the library decodes a body after closing it
		res.Body = io.NopCloser(bytes.NewReader(data))
	case req.Method != http.MethodGet || query.Has("restype"):
		res.Body = cloud.Limit(res.Body, cloud.MaxMessageBytes)
	}
	return res, nil
}

// codeClasses maps the error codes whose status does not give their class. See
// https://learn.microsoft.com/rest/api/storageservices/blob-service-error-codes.
var codeClasses = map[string]error{
	"ContainerNotFound":        objstore.ErrNoBucket,
	"ContainerBeingDeleted":    objstore.ErrNoBucket,
	"AuthenticationFailed":     objstore.ErrCredentials,
	"PublicAccessNotPermitted": objstore.ErrPermission,
	"BlobImmutableDueToPolicy": objstore.ErrPermission,
	"LeaseIdMissing":           objstore.ErrPermission,
	"BlobAlreadyExists":        objstore.ErrChanged,
	"InvalidBlockList":         objstore.ErrChanged, // any write of a blob discards its uncommitted blocks
	"ServerBusy":               objstore.ErrThrottled,
}

func (c *client) failure(res *http.Response) error {
	var body struct{ Message string }
	data, _ := io.ReadAll(res.Body) // the message is optional
	_ = xml.Unmarshal(data, &body)
	r := &cloud.ResponseError{
		Status: res.StatusCode, Header: res.Header, Code: res.Header.Get("X-Ms-Error-Code"), Message: body.Message,
		FromStore: res.Header.Get("X-Ms-Request-Id") != "",
		Anonymous: c.sharedKey == nil && c.sas == "" && c.tokens == nil,
	}
	class := codeClasses[r.Code]
	date, err := http.ParseTime(res.Header.Get("Date"))
	switch {
	case class == objstore.ErrCredentials && err == nil && time.Since(date).Abs() > maxClockSkew:
		return r.In(objstore.ErrClockSkew)
	case class != nil:
		return r.In(class)
	case r.Code == "InvalidBlobOrBlock", r.Code == "BlockCountExceedsLimit":
		return cloud.Invalid("%w (interrupted uploads may have left blocks: write a small file with this name "+
			"to discard them)", r)
	case r.Status == http.StatusConflict && r.Code != "": // a lasting state, such as an archived blob
		return r.In(objstore.ErrInvalid)
	}
	return r.Classify()
}

// A bucket implements [cloud.Bucket].
type bucket struct {
	*client
	name      string
	container *container.Client
}

var containerName = regexp.MustCompile(`^[a-z0-9][a-z0-9-]{1,61}[a-z0-9]$`)

func (c *client) Bucket(name string) (cloud.Bucket, error) {
	if !containerName.MatchString(name) {
		return nil, cloud.Invalid("container %q: must have 3 to 63 lower-case letters, digits or hyphens: "+
			"use az://CONTAINER/PREFIX, and set the account with AZURE_STORAGE_ACCOUNT", name)
	}
	options := &container.ClientOptions{Transport: c, Retry: noRetries}
	address := strings.TrimSuffix(c.endpoint+"/"+name+"?"+c.sas, "?")
	b := bucket{client: c, name: name}
	var err error
	if c.sharedKey != nil {
		b.container, err = container.NewClientWithSharedKeyCredential(address, c.sharedKey, options)
	} else {
		b.container, err = container.NewClientWithNoCredential(address, options)
	}
	return b, err
}

// CheckName rejects names that Azure would rewrite, because the rewritten name could be outside a mount's prefix. See
// "Naming and Referencing Containers, Blobs, and Metadata" in the REST API reference.
func (bucket) CheckName(key string) error {
	badCharacter := strings.Contains(key, `\`) || strings.ContainsFunc(key, unicode.IsControl)
	badElement := strings.Contains(key+"/", "./") || strings.Contains("/"+key, "//")
	if utf8.RuneCountInString(key) > maxNameRunes || badCharacter || badElement {
		return fmt.Errorf("a name has at most %d characters, no backslash or control character, and no path "+
			"element that is empty or ends in a dot", maxNameRunes)
	}
	return nil
}

// value returns what p points to, or the zero value.
func value[T any](p *T) (v T) {
	if p != nil {
		v = *p
	}
	return v
}

// version returns an ETag without the quotes that it has in a header.
func version(etag *azcore.ETag) string { return strings.Trim(string(value(etag)), `"`) }

// quoted returns a version as an ETag. A version may come from a forged manifest, so it is escaped.
func quoted(version string) *azcore.ETag { return new(azcore.ETag(fmt.Sprintf("%+q", version))) }

func conditions(c blob.ModifiedAccessConditions) *blob.AccessConditions {
	return &blob.AccessConditions{ModifiedAccessConditions: &c}
}

func (b bucket) Download(ctx context.Context, r cloud.Read) (cloud.Response, error) {
	options := blob.DownloadStreamOptions{Range: blob.HTTPRange{Offset: r.Offset, Count: r.Size}}
	if r.Version != "" {
		options.AccessConditions = conditions(blob.ModifiedAccessConditions{IfMatch: quoted(r.Version)})
	} else if r.Known != "" {
		options.AccessConditions = conditions(blob.ModifiedAccessConditions{IfNoneMatch: quoted(r.Known)})
	}
	var res *http.Response
	result, err := b.container.NewBlobClient(r.Key).DownloadStream(policy.WithCaptureResponse(ctx, &res), &options)
	if err != nil {
		if res != nil {
			_ = res.Body.Close() // read-only
		}
		return cloud.Response{}, err
	}
	return cloud.Response{Response: res, Version: version(result.ETag)}, nil
}

// userMetadata returns metadata with lower-case names. Azure ignores their case.
func userMetadata(metadata map[string]*string) map[string]string {
	user := make(map[string]string, len(metadata))
	for name, text := range metadata {
		user[strings.ToLower(name)] = value(text)
	}
	return user
}

func isFolder(size int64, metadata map[string]*string) bool {
	return size == 0 && strings.EqualFold(userMetadata(metadata)[folderMark], "true")
}

func (b bucket) Stat(ctx context.Context, key string) (writer.Object, error) {
	p, err := b.container.NewBlobClient(key).GetProperties(ctx, nil)
	switch {
	case err != nil:
		return writer.Object{}, err
	case p.ContentLength == nil || p.BlobType == nil:
		return writer.Object{}, cloud.ErrNotFromStore
	case isFolder(*p.ContentLength, p.Metadata):
		return writer.Object{}, objstore.ErrNotExist
	}
	return writer.Object{
		Key: key, Size: *p.ContentLength, ETag: version(p.ETag), ModTime: value(p.LastModified),
		ContentType: value(p.ContentType), ContentEncoding: value(p.ContentEncoding),
		User: userMetadata(p.Metadata), KMS: objstore.Encryption{KeyID: value(p.EncryptionScope)},
		Attributes: attributesOf(p), HasTags: value(p.TagCount) > 0,
	}, nil
}

func (b bucket) List(ctx context.Context, req objstore.ListRequest) (page objstore.Page, err error) {
	var res *http.Response
	items, prefixes, next, err := b.listSegment(policy.WithCaptureResponse(ctx, &res), req)
	if err != nil {
		return page, err
	}
	page.Next = next
	page.Clock = objstore.ClockOf(res.Header)
	for _, prefix := range prefixes {
		page.Prefixes = append(page.Prefixes, value(prefix.Name))
	}
	for _, item := range items {
		p := value(item.Properties)
		if item.Name == nil || p.ContentLength == nil {
			return objstore.Page{}, cloud.ErrNotFromStore
		}
		if !isFolder(*p.ContentLength, item.Metadata) {
			page.Objects = append(page.Objects, objstore.Info{
				Key: *item.Name, Size: *p.ContentLength, ETag: version(p.ETag), ModTime: value(p.LastModified),
			})
		}
	}
	if req.Token == "" && page.Next == "" && len(page.Objects)+len(page.Prefixes) == 0 {
		page.Objects, err = b.folderMarker(ctx, req.Prefix)
	}
	return page, err
}

var errMalformedListing = errors.New("malformed listing")

func (b bucket) listSegment(
	ctx context.Context, req objstore.ListRequest,
) (items []*container.BlobItem, prefixes []*container.BlobPrefix, next string, err error) {
	defer func() {
		if recover() != nil { // the library panics on an encoded name without content
			err = errMalformedListing
		}
	}()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // releases the memory of the response
	options := container.ListBlobsFlatOptions{
		Include: container.ListBlobsInclude{Metadata: true}, MaxResults: new(int32(req.Limit)),
	}
	if req.Prefix != "" {
		options.Prefix = &req.Prefix
	}
	if req.Token != "" {
		options.Marker = &req.Token
	}
	if req.Delimiter == "" {
		res, err := b.container.NewListBlobsFlatPager(&options).NextPage(ctx)
		if err == nil && res.Segment == nil {
			err = cloud.ErrNotFromStore
		}
		return value(res.Segment).BlobItems, nil, value(res.NextMarker), err
	}
	res, err := b.container.NewListBlobsHierarchyPager(req.Delimiter, &container.ListBlobsHierarchyOptions{
		Include: options.Include, MaxResults: options.MaxResults, Prefix: options.Prefix, Marker: options.Marker,
	}).NextPage(ctx)
	if err == nil && res.Segment == nil {
		err = cloud.ErrNotFromStore
	}
	segment := value(res.Segment)
	return segment.BlobItems, segment.BlobPrefixes, value(res.NextMarker), err
}

// Sign returns a URL with a service SAS (shared access signature), which allows reading any version of the blob.
// Signing requires an account key. A tenant's own SAS is never passed on, because it grants wider access.
func (b bucket) Sign(_ string, r cloud.Read, ttl time.Duration) (string, error) {
	if b.sharedKey == nil {
		return "", errors.ErrUnsupported
	}
	values := sas.BlobSignatureValues{
		ContainerName: b.name, BlobName: r.Key, Permissions: "r", ExpiryTime: time.Now().Add(ttl).UTC(),
	}
	signature, err := values.SignWithSharedKey(b.sharedKey)
	if err != nil {
		return "", err
	}
	return b.container.NewBlobClient(r.Key).URL() + "?" + signature.Encode(), nil
}

func (b bucket) Signed(signedURL, key string) (cloud.Reader, error) {
	address, _, _ := strings.Cut(b.container.NewBlobClient(key).URL(), "?")
	query, ok := strings.CutPrefix(signedURL, address+"?")
	if !ok {
		return nil, cloud.BadCredentials("the presigned URL is for another object")
	}
	signature, err := cloud.ParseSignature(query, sasParams)
	if err != nil {
		return nil, err
	}
	holder := &client{endpoint: b.endpoint, transport: b.transport, sas: signature.Encode()}
	return holder.Bucket(b.name)
}
