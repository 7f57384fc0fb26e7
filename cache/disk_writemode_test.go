package cache

import (
	"strings"
	"testing"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// arrivalWith returns an arrival for which only the named facts hold.
func arrivalWith(facts string) (a arrival) {
	fields := map[string]*bool{
		"fromOrigin": &a.fromOrigin, "readOnce": &a.readOnce, "optional": &a.optional, "needsDisk": &a.needsDisk,
		"diskLags": &a.diskLags, "shortQueue": &a.shortQueue, "hasReader": &a.hasReader, "readahead": &a.readahead,
		"skipped": &a.skipped, "referenced": &a.referenced, "memoryFull": &a.memoryFull, "unread": &a.unread,
		"readerWaits": &a.readerWaits, "peerWaits": &a.peerWaits,
	}
	for name := range strings.FieldsSeq(facts) {
		*fields[name] = true
	}
	return a
}

func TestChooseWriteMode(t *testing.T) {
	const streamed = "referenced unread readahead hasReader "
	for facts, want := range map[string]writeMode{
		"optional diskLags hasReader":           writeNever,
		"optional diskLags hasReader needsDisk": writeBuffered,
		"optional diskLags":                     writeBuffered,
		"optional hasReader":                    writeBuffered,
		"diskLags hasReader":                    writeBuffered,

		"referenced optional":             writeBuffered,
		"referenced optional readerWaits": writeNever,
		"referenced optional peerWaits":   writeNever,
		"referenced readerWaits":          writeBuffered,

		"referenced unread readahead readOnce": writeDirect,
		"referenced unread readahead":          writeBuffered,
		"referenced unread hasReader":          writeBuffered,
		"referenced readahead hasReader":       writeBuffered,

		streamed:                                     writeDirect,
		streamed + "skipped":                         writeBuffered,
		streamed + "optional":                        writeNever,
		streamed + "optional memoryFull":             writeBuffered,
		streamed + "optional needsDisk":              writeBuffered,
		streamed + "shortQueue":                      writeDirect,
		streamed + "fromOrigin":                      writeDirect,
		streamed + "fromOrigin shortQueue":           writeBuffered,
		streamed + "fromOrigin shortQueue readOnce":  writeDirect,
		streamed + "fromOrigin shortQueue peerWaits": writeDirect,
	} {
		if got := arrivalWith(facts).chooseWriteMode(); got != want {
			t.Errorf("%s: mode %d, want %d", facts, got, want)
		}
	}
}

// streamedFetch returns a fetch whose block 1 is about to be read. Another node owns it.
func streamedFetch() *fetch {
	c := &Cache{pages: &pageStore{fixed: 100}}
	c.pages.max.Store(100)
	c.cfg.Geometry = chunk.Geometry{BlockBytes: block, ChunkBytes: chunkBytes}
	c.cfg.Owns = func(chunk.Object, chunk.ObjectID, uint32) bool { return false }
	o := &object{c: c, blockRefs: map[uint32]*blockRef{1: {space: diskSpace, unread: true}}}
	o.disk = &diskFile{writes: writeQueue{obj: o}}
	return &fetch{obj: o, flight: new(flight), file: &File{obj: o}}
}

var writeCircumstances = map[string]func(*fetch){
	"firstRead":  func(f *fetch) { f.obj.firstRead.Store(true) },
	"once":       func(f *fetch) { f.file.once.Store(true) },
	"noFile":     func(f *fetch) { f.file = nil },
	"noReader":   func(f *fetch) { f.obj.position.Store(-1) },
	"noRef":      func(f *fetch) { clear(f.obj.blockRefs) },
	"passed":     func(f *fetch) { f.obj.position.Store(2) },
	"rewound":    func(f *fetch) { f.obj.rewound.Store(true) },
	"fullMemory": func(f *fetch) { f.obj.c.reserved[memorySpace].Store(100) },
	"reserved":   func(f *fetch) { f.obj.blockRefs[1].space = memorySpace },
	"burst":      func(f *fetch) { f.obj.c.dirty.Store(100) },
	"slowDisk": func(f *fetch) {
		f.obj.disk.writes.backlog.Store(1 << 20)
		f.obj.disk.writes.busySince.Store(1)
	},
	"owned": func(f *fetch) { f.obj.c.cfg.Owns = func(chunk.Object, chunk.ObjectID, uint32) bool { return true } },
}

func TestPrepareWrite(t *testing.T) {
	type outcome struct {
		mode            writeMode
		omitted, behind bool
	}
	for _, c := range []struct {
		from          Source
		circumstances string
		want          outcome
	}{
		{FromPeer, "noFile", outcome{mode: writeDirect}},
		{FromPeer, "firstRead", outcome{mode: writeNever, omitted: true}},
		{FromPeer, "firstRead owned", outcome{mode: writeDirect}},
		{FromOrigin, "firstRead", outcome{mode: writeBuffered}},
		{FromPeer, "once", outcome{mode: writeNever}},
		{FromOrigin, "once", outcome{mode: writeDirect}},
		{FromPeer, "slowDisk", outcome{mode: writeNever, behind: true}},
		{FromPeer, "burst noRef", outcome{mode: writeNever, behind: true}},
		{FromPeer, "burst owned", outcome{mode: writeDirect}},
		{FromPeer, "burst noReader", outcome{mode: writeBuffered}},
		{FromPeer, "passed", outcome{mode: writeBuffered}},
		{FromPeer, "passed rewound", outcome{mode: writeDirect}},
		{FromPeer, "fullMemory", outcome{mode: writeBuffered}},
		{FromPeer, "fullMemory reserved", outcome{mode: writeDirect}},
	} {
		f := streamedFetch()
		for name := range strings.FieldsSeq(c.circumstances) {
			writeCircumstances[name](f)
		}
		mode := f.prepareWrite(1, c.from)
		got := outcome{mode, f.obj.omitted.Load(), f.obj.c.omittedAt.Load() != 0}
		if got != c.want {
			t.Errorf("%+v: got %+v", c, got)
		}
		if ref := f.obj.blockRefs[1]; ref != nil && (ref.space == memorySpace) == (mode == writeBuffered) {
			t.Errorf("%+v: the block is charged to space %d", c, ref.space)
		}
	}
}
