package objstore_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

var home = objstore.Bucket{Origin: "https://home", Name: "data"}

func namesIn(t *testing.T, list objstore.ListFunc, req objstore.ListRequest) (names []string) {
	for page, err := range objstore.Pages(t.Context(), list, req) {
		if err != nil {
			t.Fatal(err)
		}
		names = append(names, page.Prefixes...)
		for _, object := range page.Objects {
			if !objstore.IsTransient(object.Key) {
				names = append(names, object.Key)
			}
		}
	}
	slices.Sort(names)
	return names
}

// The rule: whatever the size of its pages, a listing equals that of a bucket without the arriving directories.
func TestListingsOmitArrivingDirectories(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		actual, expected := objstoretest.NewMem(), objstoretest.NewMem()
		prefixes := []string{"", "run/"}
		for i := range 5 {
			dir := fmt.Sprint([]string{"", "run/"}[rng.IntN(2)], "step", i, "/")
			prefixes = append(prefixes, dir)
			hint, marker := objstore.ArrivalKeys(dir)
			states := [][]string{
				{hint, home.ArrivalSeal(dir), marker}, // arriving
				nil,
				{hint, home.ArrivalSeal(dir)}, // revealed
				// The rest are backups.
				{hint, marker},
				{hint, objstore.Bucket{Origin: home.Origin, Name: "original"}.ArrivalSeal(dir), marker},
				{hint, objstore.Bucket{Origin: "https://original", Name: home.Name}.ArrivalSeal(dir), marker},
				{hint, strings.TrimPrefix(home.ArrivalSeal("original/"+dir), "original/"), marker},
			}
			state := rng.IntN(len(states)) * rng.IntN(2)
			for _, key := range states[state] {
				actual.Put(key, nil)
			}
			for _, name := range []string{"a", "b", "sub/c", "z"}[:1+rng.IntN(4)] {
				actual.Put(dir+name, nil)
				if state > 0 {
					expected.Put(dir+name, nil)
				}
			}
			sibling := strings.TrimSuffix(dir, "/") + ".json"
			actual.Put(sibling, nil)
			expected.Put(sibling, nil)
		}
		for _, prefix := range prefixes {
			req := objstore.ListRequest{Prefix: prefix, Delimiter: []string{"", "/"}[rng.IntN(2)], Limit: rng.IntN(4)}
			got, want := namesIn(t, objstore.HideArriving(home, actual.List, actual.List), req), namesIn(t, expected.List, req)
			if !slices.Equal(got, want) {
				t.Fatalf("seed %d, %+v: got %q, want %q", seed, req, got, want)
			}
		}
	}
}

// A marker without a seal hides its directory only while that lacks files of a source that is being renamed.
func TestUnsealedMarkerHidesOnlyAnIncompleteDirectory(t *testing.T) {
	hint, marker := objstore.ArrivalKeys("final/")
	lease := objstore.TransientKey("tmp", objstore.ForRemoval)
	for keys, isHidden := range map[string]bool{
		"":                                     true,
		"final/":                               false,
		"final/a":                              false,
		"final/a tmp/a tmp/b":                  false,
		"final/a tmp/ tmp/a tmp/b " + lease:    true,
		"final/a tmp/ tmp/a " + lease:          false,
		"final/a final/b tmp/a " + lease:       false,
		"final/a tmp/b tmp/c " + lease:         false,
		"final/ final/a tmp/a tmp/b " + lease:  false,
		"final/d/a tmp/d/a tmp/d/e/f " + lease: true,
	} {
		mem := objstoretest.NewMem()
		for _, key := range append(strings.Fields(keys), hint, marker) {
			mem.Put(key, nil)
		}
		names := namesIn(t, objstore.HideArriving(home, mem.List, mem.List), objstore.ListRequest{Delimiter: "/"})
		if slices.Contains(names, "final/") == isHidden {
			t.Errorf("with %s, the listing has %q", keys, names)
		}
	}
}
