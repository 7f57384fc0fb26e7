package disk

import (
	"bufio"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// killEnv names a cache directory. If it is set, the test binary writes there until killed.
const killEnv = "SHARDWELL_TEST_KILL_DIR"

func TestMain(m *testing.M) {
	if dir := os.Getenv(killEnv); dir != "" {
		writeForever(dir)
	}
	goleak.VerifyTestMain(m)
}

func killObjects() (objects []content) {
	for i := range 20 {
		objects = append(objects, newContent(fmt.Sprint(i), 3*chunk.MinBlockBytes+100*i))
	}
	return objects
}

// writeForever stores and evicts until killed, printing a line per block.
func writeForever(dir string) {
	d, err := Open(testConfig(dir))
	if err != nil {
		fmt.Println("error", err)
		os.Exit(1)
	}
	objects := killObjects()
	rng := rand.New(rand.NewPCG(uint64(os.Getpid()), 0))
	for {
		c := objects[rng.IntN(len(objects))]
		f, err := d.Acquire(c.obj, c.id, true)
		if err != nil {
			os.Exit(1)
		}
		for b := range f.Blocks() {
			if err := f.Put(c.block(small, b)); err != nil {
				os.Exit(1)
			}
			fmt.Println("stored", c.obj.Key, b)
		}
		f.Release()
		if rng.IntN(3) == 0 {
			c := objects[rng.IntN(len(objects))]
			_, _ = d.reclaimer.evict(victim(c.id))
		}
	}
}

// SEMANTICS B3: A node never returns, forwards or stores a block that has the wrong checksum, length, range or
// version, or that a killed daemon left half written. If the bad block came from a peer or a disk, the node fetches
// the block from another source.
//
// The test repeatedly kills a writer process and checks data, accounting and the lock.
func TestKill(t *testing.T) {
	dir := t.TempDir()
	objects := killObjects()
	rng := rand.New(rand.NewPCG(uint64(time.Now().UnixNano()), 0))
	for round := range 6 {
		cmd := exec.Command(os.Args[0])
		cmd.Env = append(os.Environ(), killEnv+"="+dir)
		out, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		lines := 20 + rng.IntN(100)
		sc := bufio.NewScanner(out)
		for range lines {
			if !sc.Scan() {
				t.Fatalf("round %d: writer exited before the kill: %v", round, sc.Err())
			}
		}
		if err := cmd.Process.Kill(); err != nil {
			t.Fatal(err)
		}
		_ = cmd.Wait()
		afterKill(t, dir, objects)
	}
}

func afterKill(t *testing.T, dir string, objects []content) {
	t.Helper()
	d, err := Open(testConfig(dir))
	if err != nil {
		t.Fatal(err)
	}
	if d.space.read().counted {
		t.Error("killed process left a clean-shutdown file")
	}
	present := uint32(0)
	for _, c := range objects {
		f := c.acquire(t, d)
		if !f.Complete() && f.PresentBlocks() > 0 && f.Trusted() {
			t.Errorf("%s is trusted before it was verified", c.obj.Key)
		}
		before := f.PresentBlocks()
		_ = readAndCompare(t, f, c)
		if f.PresentBlocks() != before {
			t.Errorf("%s lost %d blocks", c.obj.Key, before-f.PresentBlocks())
		}
		present += before
		f.Release()
	}
	if present == 0 {
		t.Error("nothing survived")
	}
	if err := d.reclaimer.recount(t.Context()); err != nil {
		t.Fatal(err)
	}
	checkAccounting(t, d)
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
}
