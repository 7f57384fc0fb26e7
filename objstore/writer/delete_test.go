package writer

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// randomWrite returns an object that a mount, a directory's rename or another program writes at the given time. All
// objects have one of two contents.
func randomWrite(rng *rand.Rand, at time.Time) (_ Object, isSave bool) {
	o := Object{Info: objstore.Info{ETag: fmt.Sprint(rng.IntN(2)), ModTime: at.Truncate(time.Second)}}
	kind := rng.IntN(3)
	switch kind {
	case 0:
		o.User = map[string]string{WriteIDMark: fmt.Sprintf("%016x-SAVE", at.UnixNano())}
	case 1:
		source := Metadata{User: map[string]string{WriteIDMark: fmt.Sprintf("%016x-SAVE", at.Add(-time.Hour).UnixNano())}}
		o.User = map[string]string{WriteIDMark: copyID(Object{Metadata: source})}
	}
	o.WriteID = WriteID(o.User[WriteIDMark])
	return o, kind == 0
}

// A deletion of a listed object is never repeated for a later write. It is repeated for the listed one if a mount has
// saved that or it is a second old. It never counts as done while an earlier write exists, listed or not.
func TestTargetFromListing(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	pause := func() time.Duration { return time.Duration(1+rng.IntN(1<<rng.IntN(13))) * time.Millisecond }
	for range 10_000 {
		written := time.Unix(1_800_000_000, rng.Int64N(1e9))
		began := written.Add(pause())
		original, isSave := randomWrite(rng, written)
		successor, _ := randomWrite(rng, began.Add(pause()))
		listed := objstore.Info{ETag: original.ETag, ModTime: original.ModTime}
		if rng.IntN(2) == 0 {
			listed.ModTime = written // some servers list fractions of a second
		}
		if checkTarget(listed, successor, began) == nil {
			t.Fatalf("a deletion of %v at %v is repeated for %v", listed, began, successor)
		}
		unlisted, _ := randomWrite(rng, written.Add(began.Sub(written)/2).Add(pause())) // its writer's clock is ahead
		if errors.Is(checkTarget(listed, unlisted, began), objstore.ErrNotExist) {
			t.Fatalf("a deletion of %v at %v succeeds although it leaves %v", listed, began, unlisted)
		}
		err := checkTarget(listed, original, began)
		mustRepeat := isSave || began.Sub(written) > time.Second
		if errors.Is(err, objstore.ErrNotExist) || (mustRepeat && err != nil) {
			t.Fatalf("a deletion of %v at %v: %v", original, began, err)
		}
	}
}
