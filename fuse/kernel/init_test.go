package kernel

import (
	"encoding/hex"
	"math"
	"os"
	"strings"
	"testing"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
)

// Version 0.8 (commit 0d469b0a) saved these replies to a kernel that offers every capability. Never regenerate them.
// Both versions require equal replies, so this also covers a rollback.
func TestResumesTheHandshakeOfVersion08(t *testing.T) {
	const header = "50000000000000000100000000000000"
	replies := map[bool]string{
		false: "070000001c00000000000000256046420008000600100000000000000001000038010000010000",
		true:  "070000001c000000000000002d0046420008000600001000000000000001000028010000010000",
	}
	defer func() { pageBytes = os.Getpagesize() }()
	pageBytes = 4 << 10
	request := gofuse.InitIn{
		Opcode: opInit, Unique: 1,
		Major: 7, Minor: 40, Flags: math.MaxUint32, Flags2: math.MaxUint32,
	}
	for writable, body := range replies {
		reply, err := hex.DecodeString(header + body + strings.Repeat("00", 25))
		check(t, err)
		state := newState(t)
		check(t, state.SaveInit(bytesOf(&request), reply))
		if err := CheckResume(state, false, writable); err != nil {
			t.Errorf("writable %v: %v", writable, err)
		}
	}
}
