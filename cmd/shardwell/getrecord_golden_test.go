package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/internal/objects"
)

// Version 0.8 (commit 0d469b0a) wrote the attribute in get-record.txt. It is followed by the inode number and the times
// of its file. Never regenerate it.
func TestGoldenRecordOfGet(t *testing.T) {
	const uri, content = "s3://b/model \xff.pt", "the weights"
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	text, err := os.ReadFile("testdata/0.8/get-record.txt")
	check(err)
	var attribute string
	var record []byte
	var modified, changed int64
	entry := objects.Entry{Version: "etag", Size: int64(len(content))}
	file := unix.Stat_t{Size: entry.Size}
	_, err = fmt.Sscanf(string(text), "%s %x %d %d %d", &attribute, &record, &file.Ino, &modified, &changed)
	check(err)
	file.Mtim = unix.NsecToTimespec(modified)
	bound := int64(binary.BigEndian.Uint64(record[recordHashBytes:]))
	if !bytes.HasPrefix(record, recordHash(uri, entry, &file)) || time.Duration(bound-changed).Abs() > time.Second {
		t.Fatalf("the record %x does not describe its file", record)
	}

	// A test cannot choose an inode number or a change time, so those parts of the record are made for a new file.
	root, err := os.OpenRoot(t.TempDir())
	check(err)
	defer root.Close()
	for name, want := range map[string]bool{content: true, "the damaged": false} {
		path := root.Name() + "/" + name
		check(root.WriteFile(name, []byte(name), 0o600))
		check(unix.Stat(path, &file))
		const otherBoot = "\x00\x00\x00\x00"
		later := binary.BigEndian.AppendUint64(nil, uint64(time.Now().Add(time.Hour).UnixNano()))
		moved := slices.Concat(recordHash(uri, entry, &file), later, []byte(otherBoot), record[recordSumAt:])
		err := unix.Setxattr(path, attribute, moved, 0)
		if errors.Is(err, unix.ENOTSUP) {
			return // get then keeps no records
		}
		check(err)
		if got := isCopyOf(root, name, uri, entry); got != want {
			t.Errorf("%q counts as a copy: %t", name, got)
		}
	}
}
