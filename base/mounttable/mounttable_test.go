package mounttable

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// An entry of any length stays in the table, takes bounded memory and has no effect on the others.
func FuzzLongEntry(f *testing.F) {
	f.Add(" ", uint32(1<<17))
	f.Add("-", uint32(1))
	f.Add("x", uint32(maxFieldBytes-1))
	f.Add("x", uint32(maxFieldBytes))
	escape := strings.NewReplacer(" ", `\040`, "\t", `\011`, "\n", `\012`, `\`, `\134`)
	f.Fuzz(func(t *testing.T, unit string, count uint32) {
		const other = "1 1 0:1 / /a\\040b rw - tmpfs none rw\n"
		name := strings.Repeat(escape.Replace(unit), int(count%(1<<20))/max(1, len(unit)))
		line := fmt.Sprintf("2 1 0:2 /%s /%[1]s rw - t%[1]s %[1]s o%[1]s\n", name)
		file := filepath.Join(t.TempDir(), "mountinfo")
		if err := os.WriteFile(file, []byte(other+line+other), 0o600); err != nil {
			t.Fatal(err)
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		all, err := Read(file)
		runtime.ReadMemStats(&after)
		if err != nil || len(all) != 3 || all[0].Mountpoint != "/a b" || all[1].Minor != 2 || *all[2] != *all[0] {
			t.Fatalf("line of %d bytes: %d entries: %v", len(line), len(all), err)
		}
		if n := after.TotalAlloc - before.TotalAlloc; n > 2<<20 {
			t.Errorf("a line of %d bytes allocated %d", len(line), n)
		}
	})
}
