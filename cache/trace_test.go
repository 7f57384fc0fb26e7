package cache

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

var rewrite = flag.Bool("rewrite", false, "update the expected output in testdata")

// TestTraces runs the scripts in testdata. Indented lines give the expected sources and origin
// requests of the preceding command.
func TestTraces(t *testing.T) {
	paths, err := filepath.Glob("testdata/*.trace")
	if err != nil || len(paths) == 0 {
		t.Fatalf("no traces: %v", err)
	}
	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) {
			want, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			var got string
			synctest.Test(t, func(t *testing.T) { got = runTrace(t, string(want)) })
			if *rewrite {
				if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
					t.Fatal(err)
				}
			} else if got != string(want) {
				t.Errorf("%s: got\n%s\nwant\n%s", path, got, want)
			}
		})
	}
}

// A tracer runs one script.
type tracer struct {
	*fixture
	t    *testing.T
	objs map[string]chunk.Object
	data map[string][]byte
	held map[string]chunk.Span // blocks that the peer has
	open map[string]*File

	mu  sync.Mutex
	out strings.Builder
}

func runTrace(t *testing.T, script string) string {
	tr := &tracer{t: t, objs: map[string]chunk.Object{}, data: map[string][]byte{}, held: map[string]chunk.Span{}, open: map[string]*File{}}
	tr.fixture = newFixture(t, 16, func(c *Config) {
		// Delays keep the order of reads and disk writes deterministic.
		origin := c.Origin
		c.Origin = fetcherFunc(func(ctx context.Context, req chunk.Request, d chunk.Deliver) error {
			return origin.Fetch(ctx, req, func(b chunk.Block) error {
				time.Sleep(time.Millisecond)
				return d(b)
			})
		})
		c.Peers = fetcherFunc(tr.peer)
	})
	defer tr.shutdown(t)
	tr.tier.writeDelay = time.Microsecond
	for line := range strings.Lines(script) {
		line = strings.TrimRight(line, "\n")
		if strings.HasPrefix(line, " ") {
			continue // expected output
		}
		tr.printf("%s", line)
		if line != "" && line[0] != '#' {
			tr.command(strings.Fields(line))
		}
	}
	return tr.out.String()
}

func (tr *tracer) printf(format string, args ...any) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	fmt.Fprintf(&tr.out, format+"\n", args...)
}

// peer delivers the blocks declared by the "peer" command.
func (tr *tracer) peer(_ context.Context, req chunk.Request, d chunk.Deliver) error {
	all := true
	for b := req.Span.First; b < req.Span.End(); b++ {
		if !tr.held[req.Object.Key].Contains(b) {
			all = false
			continue
		}
		time.Sleep(time.Millisecond)
		if err := d(blockOf(tr.data[req.Object.Key], b)); err != nil {
			return err
		}
	}
	if !all {
		return chunk.ErrNotCached
	}
	return nil
}

func (tr *tracer) command(args []string) {
	num := func(i int) (n int) {
		if i < len(args) {
			fmt.Sscan(args[i], &n)
		}
		return n
	}
	key := ""
	if len(args) > 1 {
		key = args[1]
	}
	obj := tr.objs[key]
	before := len(tr.origin.Gets())
	switch args[0] {
	case "put": // args: KEY BYTES
		tr.objs[key], tr.data[key] = tr.put(key, num(2))
	case "peer": // args: KEY FIRST COUNT
		tr.held[key] = chunk.Span{First: uint32(num(2)), Count: uint32(num(3))}
	case "disk": // args: full | free
		tr.tier.full = key == "full"
	case "corrupt": // args: KEY BLOCK
		tr.tier.corrupt(obj.ID(), uint32(num(2)))
	case "read": // args: KEY OFFSET BYTES
		f := tr.fixture.open(tr.t, obj)
		wantRead(tr.t, f, tr.data[key], num(2), num(3))
		f.Close()
	case "open": // args: KEY
		tr.open[key] = tr.fixture.open(tr.t, obj)
	case "close": // args: KEY
		tr.open[key].Close()
	case "prefetch": // args: KEY OFFSET BYTES
		tr.open[key].Prefetch(int64(num(2)), int64(num(3)))
	case "serve": // KEY FIRST COUNT [cached]
		req := chunk.Request{Object: obj, ID: obj.ID(), Span: chunk.Span{First: uint32(num(2)), Count: uint32(num(3))}, Level: readerLevel, From: "p"}
		req.OnlyIfCached = len(args) > 4
		if _, err := tr.collect(tr.t.Context(), req); err != nil {
			tr.printf("  %v", err)
		}
	default:
		tr.t.Fatalf("unknown command %q", args[0])
	}
	time.Sleep(time.Second) // let fetches and writes finish
	for _, from := range Sources() {
		if n := tr.Stats().ReadBytes[from].Swap(0) + tr.Stats().ServedBytes[from].Swap(0); n > 0 {
			tr.printf("  %d bytes from %v", n, from)
		}
	}
	for _, g := range tr.origin.Gets()[before:] {
		tr.printf("  origin GET %s [%d, +%d)", g.Key, g.Off, g.N)
	}
}
