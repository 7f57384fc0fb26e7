package writeback

import (
	"fmt"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore"
)

// A node that does not know of owners gives a file its own group, which must not get the chosen group's access.
func TestRecordedOwnerIsSafeForOlderNodes(t *testing.T) {
	chosen := objstore.PermissionChange{Fields: objstore.FieldGID, To: objstore.Permissions{GID: 2001}}
	for mode, want := range map[uint32]uint32{0o100640: 0o100600, 0o100644: 0o100644, 0o100600: 0o100600} {
		saved := objstore.Saved{Mode: mode, Chosen: chosen, FileTime: 5, KeepsKey: mode == 0o100640}
		op := journal.Op{ID: "RANDOM", Kind: journal.Put}
		recordSaved(&op, saved)
		if got := savedOf(&op); got != saved {
			t.Errorf("%s decodes to %+v, want %+v", op.ID, got, saved)
		}
		var old objstore.Saved
		_, err := fmt.Sscanf(strings.TrimPrefix(op.ID, "RANDOM"), savedFormat, new(int64), &old.Mode, &old.FileTime)
		if err != nil || old.Mode != want || old.FileTime != saved.FileTime {
			t.Errorf("an older node reads %s as %+v, %v; want mode %o", op.ID, old, err, want)
		}
	}
}
