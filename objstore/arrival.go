package objstore

import (
	"context"
	"net/url"
	"path"
	"slices"
	"strings"
)

// An object store renames a directory by copying its files. Until all are there, the new directory is arriving, and
// three objects hide it from listings:
//
//	run/.shardwell-upload-use-arrival-HASH          the hint, which a listing of run/ finds
//	run/.shardwell-upload-use-arrival-HASH-PLACE    the seal, which says where the marker is valid
//	run/step-2/!.shardwell-upload-arrival           the marker, which a listing of run/step-2/ finds first
//
// One deletion, that of the marker, reveals the whole directory. Readers need no further request unless they find a
// hint or a marker. A backup can keep all three objects for ever, so [CheckArrival] decides whether a marker counts.

// ArrivalName is the name of the marker. It starts with the first printable character.
const ArrivalName = "!" + TempPrefix + "arrival"

// arrivalToken starts a page token that also carries what the earlier pages have shown.
const arrivalToken = "\x00arrival?"

const arrivalPurpose = "arrival"

// ArrivalKeys returns the keys of the hint and the marker of dir. The hint and the seal are created before the marker,
// and deleted after it.
func ArrivalKeys(dir string) (hint, marker string) {
	return TransientKey(dir, arrivalPurpose), dir + ArrivalName
}

// An ArrivingError means that a directory cannot be renamed yet, because Dir is arriving inside it.
type ArrivingError struct{ Dir string }

func (e *ArrivingError) Error() string { return "a rename to " + e.Dir + " is unfinished" }

// CheckArrived returns an [ArrivingError] if one of objects is a marker.
func CheckArrived(objects []Info) error {
	for _, object := range objects {
		if dir, name := path.Split(object.Key); name == ArrivalName {
			return &ArrivingError{Dir: dir}
		}
	}
	return nil
}

func isArrivalKey(key string) bool {
	_, name := path.Split(key)
	return name == ArrivalName || strings.HasPrefix(name, TransientPrefix+arrivalPurpose)
}

// HideArriving returns a function that lists like list, but omits the directories that are arriving in b. It names
// them in [Page.Arriving]. stored lists b as it is, with any prefix and delimiter.
func HideArriving(b Bucket, list, stored ListFunc) ListFunc {
	return func(ctx context.Context, req ListRequest) (Page, error) {
		var a arrivals
		req.Token = a.decode(req.Token)
		for {
			page, err := list(ctx, req)
			if err != nil {
				return page, err
			}
			a.note(page)
			if len(a.hints)+len(a.dirs)+len(a.marked) == 0 {
				return page, nil
			}
			if err := a.checkHints(ctx, list, page.Prefixes); err != nil {
				return Page{}, err
			}
			known := len(a.shown)
			if err := a.checkMarkers(ctx, b, stored); err != nil {
				return Page{}, err
			}
			if len(a.shown) == known { // otherwise the page may be from before a directory was complete
				return a.filter(req, page), nil
			}
		}
	}
}

// arrivals holds what a listing has found so far.
type arrivals struct {
	hints  []string // keys
	marked []string // directories with a marker that is yet to be checked
	dirs   []string // that are hidden
	shown  []string // directories whose marker does not count
}

func (a *arrivals) checkMarkers(ctx context.Context, b Bucket, stored ListFunc) error {
	for _, dir := range a.marked {
		if slices.Contains(a.shown, dir) || slices.Contains(a.dirs, dir) {
			continue
		}
		arrival, err := CheckArrival(ctx, b, stored, dir)
		switch {
		case err != nil:
			return err
		case arrival.IsHidden:
			a.dirs = append(a.dirs, dir)
		default:
			a.shown = append(a.shown, dir)
		}
	}
	a.marked = nil
	return nil
}

// decode restores a from a page token, and returns the origin's token.
func (a *arrivals) decode(token string) string {
	query, ok := strings.CutPrefix(token, arrivalToken)
	if !ok {
		return token
	}
	values, _ := url.ParseQuery(query) // filter has encoded it
	a.hints = values["hint"]
	a.dirs = values["dir"]
	return values.Get("next")
}

func (a *arrivals) note(page Page) {
	for _, object := range page.Objects {
		if !isArrivalKey(object.Key) {
			continue
		}
		dir, isMarker := strings.CutSuffix(object.Key, ArrivalName)
		if isMarker {
			a.marked = append(a.marked, dir)
		} else if !slices.Contains(a.hints, object.Key) {
			a.hints = append(a.hints, object.Key)
		}
	}
}

// checkHints looks for a marker in each of dirs that has a hint.
func (a *arrivals) checkHints(ctx context.Context, list ListFunc, dirs []string) error {
	for _, dir := range dirs {
		hint, _ := ArrivalKeys(dir)
		if !slices.Contains(a.hints, hint) || slices.Contains(a.shown, dir) || a.hides(dir) {
			continue
		}
		first, err := list(ctx, ListRequest{Prefix: dir, Delimiter: "/", Limit: 1})
		if err != nil {
			return err
		}
		a.note(first)
		if len(first.Objects)+len(first.Prefixes) == 0 { // an abandoned rename has been cleared since
			a.dirs = append(a.dirs, dir)
		}
	}
	return nil
}

func (a *arrivals) hides(key string) bool {
	return slices.ContainsFunc(a.dirs, func(dir string) bool { return strings.HasPrefix(key, dir) })
}

// filter returns the visible part of page, which may be shared with a cache.
func (a *arrivals) filter(req ListRequest, page Page) Page {
	page.Objects = slices.DeleteFunc(slices.Clone(page.Objects), func(o Info) bool { return a.hides(o.Key) })
	page.Prefixes = slices.DeleteFunc(slices.Clone(page.Prefixes), a.hides)
	page.Arriving = a.dirs
	if a.hides(req.Prefix) {
		page.Next = ""
	}
	if page.Next != "" {
		page.Next = arrivalToken + url.Values{"hint": a.hints, "dir": a.dirs, "next": {page.Next}}.Encode()
	}
	return page
}
