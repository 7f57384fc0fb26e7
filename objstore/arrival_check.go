package objstore

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
)

// ForRemoval is the purpose of the lease that a mount holds while it removes or renames a name; see [TransientKey].
const ForRemoval = "remove"

// ArrivalSeal returns the key of the seal that binds the marker of dir to its place. It has three parts: the key of the
// hint, a hash of the directory's URI, and a hash of the endpoint.
func (b Bucket) ArrivalSeal(dir string) string {
	return fmt.Sprintf("%s%.8x", b.sealOfURI(dir), sha256.Sum256([]byte(Endpoint(b.Origin))))
}

func (b Bucket) sealOfURI(dir string) string {
	hint, _ := ArrivalKeys(dir)
	return fmt.Sprintf("%s-%.8x-", hint, sha256.Sum256([]byte(b.Scheme()+"://"+b.Name+"/"+dir)))
}

// An Arrival says what the marker of a directory means.
type Arrival struct {
	// IsHidden is false if the marker is only a copy, such as a backup has.
	IsHidden bool
	// Source is the directory that is being renamed, if the listings show that.
	Source string
}

// CheckArrival judges a marker that the caller has found in dir. list must omit nothing, and be a listing of b.
func CheckArrival(ctx context.Context, b Bucket, list ListFunc, dir string) (Arrival, error) {
	hint, marker := ArrivalKeys(dir)
	seals, err := listKeys(ctx, list, hint+"-", "/")
	if err != nil || slices.Contains(seals, b.ArrivalSeal(dir)) {
		return Arrival{IsHidden: true}, err
	}
	hasSameURI := func(seal string) bool { return strings.HasPrefix(seal, b.sealOfURI(dir)) }
	if len(seals) > 0 && !slices.ContainsFunc(seals, hasSameURI) {
		return Arrival{}, nil
	}
	markers, err := listKeys(ctx, list, marker, "/")
	if err != nil || len(markers) == 0 { // the rename has ended, but the caller's listing is older
		return Arrival{IsHidden: true}, err
	}
	return checkUnsealed(ctx, list, dir)
}

// checkUnsealed judges a marker that may or may not be in its place. It comes from version 0.8, which wrote no seals,
// or through another endpoint, or its seal was not copied. Such a marker hides only a directory that is empty, or that
// lacks some files of its source. A rename holds the removal lease of its source, by which a sibling is recognized.
func checkUnsealed(ctx context.Context, list ListFunc, dir string) (Arrival, error) {
	copies, err := listFiles(ctx, list, dir)
	switch {
	case err != nil:
		return Arrival{}, err
	case copies[""]: // only the end of a rename makes the directory's own object
		return Arrival{}, nil
	case len(copies) == 0:
		return Arrival{IsHidden: true}, nil
	}
	parent, _ := path.Split(strings.TrimSuffix(dir, "/"))
	siblings, err := listKeys(ctx, list, parent, "/")
	if err != nil {
		return Arrival{}, err
	}
	for _, source := range siblings {
		_, hasLease := slices.BinarySearch(siblings, TransientKey(source, ForRemoval))
		if !hasLease || source == dir || source == parent || !strings.HasSuffix(source, "/") {
			continue
		}
		files, err := listFiles(ctx, list, source)
		if err != nil {
			return Arrival{}, err
		}
		delete(files, "")
		if isProperSubset(copies, files) {
			return Arrival{IsHidden: true, Source: source}, nil
		}
	}
	return Arrival{}, nil
}

func isProperSubset(part, whole map[string]bool) bool {
	for name := range part {
		if !whole[name] {
			return false
		}
	}
	return len(part) < len(whole)
}

// listFiles returns the relative names of the files below dir, and "" if dir has an object of its own.
func listFiles(ctx context.Context, list ListFunc, dir string) (map[string]bool, error) {
	keys, err := listKeys(ctx, list, dir, "")
	names := make(map[string]bool)
	for _, key := range keys {
		name := strings.TrimPrefix(key, dir)
		if !IsTransient(key) && !strings.HasSuffix(name, "/") {
			names[name] = true
		}
	}
	return names, err
}

// listKeys returns the sorted keys and prefixes of a listing. A denied listing counts as empty, because credentials
// may be restricted to the directory that has the marker.
func listKeys(ctx context.Context, list ListFunc, prefix, delimiter string) (keys []string, _ error) {
	for page, err := range Pages(ctx, list, ListRequest{Prefix: prefix, Delimiter: delimiter}) {
		if err != nil && !errors.Is(err, ErrPermission) {
			return nil, err
		}
		keys = append(keys, page.Prefixes...)
		for _, object := range page.Objects {
			keys = append(keys, object.Key)
		}
	}
	slices.Sort(keys)
	return keys, nil
}
