package s3

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/writer"
)

// A form is the text of a header, in which etagPlaceholder stands for the expected ETag. The sources
// are in docs/reference/s3-compatibility.md.
const (
	etagPlaceholder = "ETAG"

	ifNoneMatch   = "If-None-Match: *"
	ifMatch       = `If-Match: "ETAG"`
	ifMatchBare   = "If-Match: ETAG" // Ceph compares the quotes too
	forbidOSS     = "x-oss-forbid-overwrite: true"
	forbidCOS     = "x-cos-forbid-overwrite: true"
	forbidOBS     = "x-obs-forbid-overwrite: true"
	forbidAmz     = "x-amz-forbid-overwrite: true" // reported for OBS with an AWS signature
	copyIfNoneR2  = "cf-copy-destination-if-none-match: *"
	copyIfMatchR2 = `cf-copy-destination-if-match: "ETAG"`
)

var (
	createForms  = []string{ifNoneMatch, forbidOSS, forbidCOS, forbidAmz, forbidOBS, objstore.Unenforced}
	replaceForms = []string{ifMatch, ifMatchBare, objstore.Unenforced}

	// forms holds the forms of each condition, starting with that of Amazon S3.
	forms = map[string][]string{
		objstore.PutCreate:       createForms,
		objstore.PutReplace:      replaceForms,
		objstore.CompleteCreate:  createForms,
		objstore.CompleteReplace: replaceForms,
		objstore.CopyCreate:      slices.Insert(slices.Clone(createForms), 1, copyIfNoneR2),
		objstore.CopyReplace:     slices.Insert(slices.Clone(replaceForms), 1, copyIfMatchR2),
		objstore.DeleteVersion:   replaceForms,
	}
)

var _ objstore.FormSelector = (*Writer)(nil)

// Forms implements [objstore.FormSelector]. If a condition has several forms, a new writable mount tries them with real
// writes until one works. It trusts a sole form, except for the two conditions of a PUT. For Amazon S3, Forms therefore
// returns only the documented one: thousands of nodes may mount at once, and S3 accepts only 3,500 writes per second
// under a prefix.
func (w *Writer) Forms(condition string) []string {
	known := forms[condition]
	if w.requests.store.cfg.Partition() != "" {
		known = known[:min(1, len(known))]
	}
	return slices.Clone(known)
}

// Using implements [objstore.FormSelector]. The result is a *Writer.
func (w *Writer) Using(c objstore.Capabilities) objstore.Publisher {
	using := w.requests
	using.capabilities = c
	return newWriter(using)
}

// A condition makes a request fail unless its key has a certain version. The zero value always holds.
type condition struct {
	header, value string // for the server; "" if there is none
	checkFirst    bool   // send a HEAD before each attempt
	previous      string // the version; "" if the key must not exist
}

// condition returns the condition for the write w. It uses the condition named create if w.Previous is empty, and
// otherwise the one named replace.
func (r requests) condition(create, replace string, w writer.Write) (condition, error) {
	name := replace
	if w.Previous == "" {
		name = create
	}
	form := r.form(name)
	unenforced := form == objstore.Unenforced || form == objstore.Denied
	switch {
	case w.MayReplace:
		return condition{}, nil
	case unenforced && w.Atomic:
		return condition{}, invalid("the origin does not enforce the condition: %w", errors.ErrUnsupported)
	case unenforced:
		return condition{checkFirst: true, previous: w.Previous}, nil
	case !slices.Contains(forms[name], form):
		return condition{}, invalid("unknown form %q of %s: upgrade this node, or mount again", form, name)
	}
	header, value, _ := strings.Cut(form, ": ")
	value = strings.Replace(value, etagPlaceholder, chunk.ParseVersion(w.Previous).ETag, 1)
	return condition{header: header, value: value, previous: w.Previous}, nil
}

func (r requests) form(condition string) string {
	form, probed := r.capabilities[condition]
	if !probed {
		return forms[condition][0]
	}
	return form
}

// checkCondition evaluates c with a HEAD if c requires that. Like a server, it returns
// [objstore.ErrNotExist] if the expected version has been deleted.
func (s *Store) checkCondition(ctx context.Context, key string, c condition) error {
	if !c.checkFirst {
		return nil
	}
	current, err := s.head(ctx, key)
	switch {
	case c.previous == "" && errors.Is(err, objstore.ErrNotExist):
		return nil
	case err != nil:
		return err
	case c.previous == "" || !strings.EqualFold(quotedETag(current.ETag), quotedETag(c.previous)):
		return objstore.ErrChanged
	}
	return nil
}
