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
func randomWrite(rng *rand.Rand, at time.Time) Object {
	o := Object{ETag: fmt.Sprint(rng.IntN(2)), ModTime: at.Truncate(time.Second)}
	switch rng.IntN(3) {
	case 0:
		o.User = map[string]string{WriteIDMark: fmt.Sprintf("%016x-SAVE", at.UnixNano())}
	case 1:
		source := Metadata{User: map[string]string{WriteIDMark: fmt.Sprintf("%016x-SAVE", at.Add(-time.Hour).UnixNano())}}
		o.User = map[string]string{WriteIDMark: copyID(Object{Metadata: source})}
	}
	o.WriteID = WriteID(o.User[WriteIDMark])
	return o
}

// A deletion is repeated for its target, and never for another write that can be told from it. If the target was found
// early, that write may precede the deletion, which therefore does not count as done.
func TestDeletionIsRepeatedOnlyForItsTarget(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	for range 10_000 {
		written := time.Unix(1_800_000_000, rng.Int64N(1e9))
		original := randomWrite(rng, written)
		other := randomWrite(rng, written.Add(time.Duration(1+rng.IntN(1<<rng.IntN(13)))*time.Millisecond))
		target := objstore.Target{Info: original.Info, IsEarly: rng.IntN(2) == 0}
		if err := checkTarget(target, original); err != nil {
			t.Fatalf("a deletion of %v: %v", original, err)
		}
		err := checkTarget(target, other)
		if other.Info != original.Info && (err == nil || errors.Is(err, objstore.ErrNotExist) == target.IsEarly) {
			t.Fatalf("a deletion of %v finds %v: %v", target, other, err)
		}
	}
}
