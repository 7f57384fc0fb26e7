package writable

import (
	"bytes"
	"encoding/binary"
	"log/slog"
	"math/rand/v2"
	"syscall"
	"testing"

	"github.com/shardwell/shardwell/fuse/handover"
)

type invariantLog struct{ t *testing.T }

func (l invariantLog) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("invariant")) {
		l.t.Errorf("%s", line)
	}
	return len(line), nil
}

// InvariantLogger returns a logger that fails the test if a file breaks an invariant.
func InvariantLogger(t *testing.T) *slog.Logger {
	return slog.New(slog.NewTextHandler(invariantLog{t}, nil))
}

// record08 and extension08 are the layout in which version 0.8 saves a node.
type record08 struct {
	ID, Lookups                                                 uint64
	Size, StoredSize, ModTime                                   int64
	Mode, Writer                                                uint32
	Attached, Unlinked, Writing, Written, Dirty, Failed, Marked bool
	KeyBytes, VersionBytes                                      uint16
}

type extension08 struct {
	Holder                                                [16]byte
	KernelLocks                                           bool
	DoubtAt                                               int64
	DoubtBytes                                            [2]int64
	IsReplaced                                            bool
	AppendRequest, AppendAt, Removal                      uint64
	Joinable, CaughtUp, Exclusive, Claimed, HasMode, Kept bool
	Torn, Killed                                          bool
	_                                                     [2]byte
	Losses, StoredAt, Awaited                             uint64
	Deferred, Appended                                    bool
	_                                                     byte
	Staging, Changes, AttemptSize                         uint64
	AttemptSum                                            [32]byte
	Creator                                               uint32
	Storing, Redirected, Log                              bool
	Request, OldParent, NewParent, OriginTime             uint64
}

func slot08(s state, rest string) []byte {
	r := record08{
		ID: s.ID, Mode: s.Mode, Writing: s.Writing, Written: s.Written, Marked: s.Marked,
		Attached: s.name == nameAttached, Unlinked: s.name == nameUnlinked || s.name == nameKept,
		Dirty: s.content != contentStored && s.content != contentLost, Failed: s.content == contentLost,
		KeyBytes: uint16(len(s.key)), VersionBytes: uint16(len(rest)),
	}
	e := extension08{
		CaughtUp: s.CaughtUp, HasMode: s.HasMode, Deferred: s.Deferred, Log: s.Log, Changes: s.Changes, Losses: s.Losses,
		Kept: s.name == nameKept, Killed: s.content == contentKilled,
		Torn:     s.content == contentTorn || s.content == contentKilled,
		Appended: s.edit != editRewritten, Joinable: s.edit == editJoinable,
		Exclusive: s.creation != creationPlain, Claimed: s.creation == creationClaimed,
	}
	buf, _ := binary.Append(nil, binary.NativeEndian, r)
	buf = append(buf, s.key+rest...)
	buf = append(buf, make([]byte, slotBytes-len(buf)-binary.Size(e))...)
	buf, _ = binary.Append(buf, binary.NativeEndian, e)
	return buf
}

// A mount passes between this daemon and one of version 0.8 in either direction.
func TestSlotsKeepTheirLayout(t *testing.T) {
	area, err := handover.NewArea(nil)
	if err != nil {
		t.Fatal(err)
	}
	defer area.Close()
	nodes := &table{cfg: &Config{State: area}}
	file, slot := area.Spill()
	rng := rand.New(rand.NewPCG(1, 0))
	coin := func() bool { return rng.IntN(2) == 0 }
	for range 2000 {
		s := state{
			ID: 2, Writing: coin(), Marked: coin(),
			CaughtUp: coin(), HasMode: coin(), Deferred: coin(), Log: coin(), Changes: rng.Uint64(), Losses: rng.Uint64(),
			key: "key", name: nameState(rng.IntN(4)), content: contentState(rng.IntN(6)),
			edit: editState(rng.IntN(3)), creation: creationState(rng.IntN(3)),
		}
		s.Written = !s.isNew()
		rest := []string{"", "etag", "\x01joined", "\x01claimed"}[rng.IntN(4)]
		if coin() {
			s.Mode = syscall.S_IFDIR
			s.renameTo = rest
		} else {
			s.version = versionOf(rest)
		}
		want := slot08(s, rest)
		if got, err := decodeSlot(want); err != nil || got != s {
			t.Fatalf("loaded %+v, %v; want %+v", got, err, s)
		}
		got := make([]byte, slotBytes)
		if err := nodes.save(slot, s); err != nil {
			t.Fatal(err)
		}
		if _, err := file.ReadAt(got, slot); err != nil || !bytes.Equal(got, want) {
			t.Fatalf("%+v is saved in another layout: %v", s, err)
		}
	}
}

func TestInvariants(t *testing.T) {
	stored := versionOf("etag")
	for name, c := range map[string]struct{ old, now state }{
		"revived":       {old: state{content: contentLost}},
		"linked again":  {old: state{name: nameKept}, now: state{name: nameAttached}},
		"directory":     {now: state{attrs: attrs{Mode: syscall.S_IFDIR}, version: stored}},
		"resized":       {now: state{attrs: attrs{Size: 1}}},
		"not staged":    {now: state{content: contentKilled}},
		"new, stored":   {now: state{content: contentNew, version: stored}},
		"kept nowhere":  {now: state{name: nameKept}},
		"unlinked name": {now: state{name: nameUnlinked, creation: creationClaimed}},
	} {
		if c.now.check(c.old) == nil {
			t.Errorf("%s: the check passes", name)
		}
	}
}
