package e2e_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// A raceCall is a call of py/racer.py. Its result is empty if it is unknown.
type raceCall struct{ Call, Name, Result string }

// The states of a name. Those of a counter are its values.
const (
	nameMissing = iota
	nameClaimed // open with O_EXCL, and not stored yet
	namePresent
)

// raceOutcomes returns the states to which a call can lead.
func raceOutcomes(state int, c raceCall) (next []int) {
	type transition struct {
		from   int
		result string
		to     int
	}
	value := strconv.Itoa(state)
	transitions := map[string][]transition{
		// A claim can outlast its file for a moment, so EEXIST proves nothing.
		"open":   {{nameMissing, "None", nameClaimed}, {state, "EEXIST", state}},
		"close":  {{nameClaimed, "None", namePresent}},
		"make":   {{nameMissing, "None", namePresent}, {namePresent, "EEXIST", namePresent}},
		"remove": {{namePresent, "None", nameMissing}, {nameMissing, "ENOENT", state}, {nameClaimed, "ENOENT", state}},
		// Only its own mount lists a claimed name.
		"list":   {{namePresent, "true", state}, {nameClaimed, "true", state}, {nameClaimed, "false", state}, {nameMissing, "false", state}},
		"lock":   {{state, "None", state}},
		"unlock": {{state, "None", state}},
		"add":    {{state, value, state + 1}},
		"read":   {{state, value, state}, {0, "ENOENT", 0}},
	}
	for _, t := range transitions[c.Call] {
		if t.from == state && (t.result == c.Result || c.Result == "") {
			next = append(next, t.to)
		}
	}
	if c.Result == "" || c.Result == "ESTALE" { // the name has changed under the call
		next = append(next, state)
	}
	return next
}

var raceModel = porcupine.NondeterministicModel{
	Init: func() []any { return []any{0} },
	Step: func(state, call, _ any) (next []any) {
		for _, s := range raceOutcomes(state.(int), call.(raceCall)) {
			next = append(next, s)
		}
		return next
	},
}

// A racer is a process of py/racer.py.
type racer struct {
	role string
	node int
	cmd  *exec.Cmd
	out  bytes.Buffer
}

func (r *racer) operations(t *testing.T) (all []porcupine.Operation) {
	for line := range bytes.Lines(r.out.Bytes()) {
		var event struct {
			raceCall
			At int64
		}
		must(t, json.Unmarshal(line, &event))
		if event.Call != "" {
			all = append(all, porcupine.Operation{Input: event.raceCall, Call: event.At, Return: math.MaxInt64})
			continue
		}
		last := &all[len(all)-1]
		call := last.Input.(raceCall)
		call.Result = event.Result
		if call.Call == "sweep" {
			call.Call = "remove"
			if call.Result == "EIO" { // the documented result of a lost reply, if the file has been saved again
				call.Result = ""
			}
		}
		last.Input = call
		last.Return = event.At
	}
	return all
}

func monotonicNow() int64 {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // the clock exists
	return now.Nano()
}

// A replyLoser loses the replies to some writes, and to many deletions of the racers' names.
type replyLoser struct {
	mu   sync.Mutex
	puts map[string][]int64 // by name: when a reply was lost
}

func (l *replyLoser) fault(r origin.Request) *origin.Fault {
	odds := 30
	if r.Method == http.MethodDelete && !isCoordination(r.Key) {
		odds = 4
	}
	if r.Op != origin.OpOther || rand.N(odds) != 0 {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.puts == nil {
		l.puts = make(map[string][]int64)
	}
	if name := path.Base(r.Key); r.Method == http.MethodPut {
		l.puts[name] = append(l.puts[name], monotonicNow())
	}
	return &origin.Fault{LoseReply: true}
}

// hasLostCreation reports whether op may have repeated the creation of its name. If a rival has removed the name in
// between, the origin has no trace of the first request.
func (l *replyLoser) hasLostCreation(op porcupine.Operation) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	call := op.Input.(raceCall)
	isDuring := func(at int64) bool { return op.Call < at && at < op.Return }
	return (call.Call == "make" || call.Call == "close") && slices.ContainsFunc(l.puts[call.Name], isDuring)
}

// SEMANTICS D45: Of several mounts that create one name with `mkdir` or `O_EXCL`, or that remove one with `unlink`, `rmdir`
// or `rename`, only one succeeds.
func TestNodesRace(t *testing.T) {
	shared := t.TempDir()
	c := start(t, cluster.Options{Nodes: 3, Keeper: true, Flags: []string{"--origin-dir", shared}})
	for i := range uint64(*programs) {
		t.Run(fmt.Sprint("bucket-", seed+i), func(t *testing.T) { race(t, c, seed+i, bucketURI) })
		t.Run(fmt.Sprint("peer-", seed+i), func(t *testing.T) { race(t, c, seed+i, bucketURI, peerDurability) })
		t.Run(fmt.Sprint("directory-", seed+i), func(t *testing.T) { race(t, c, seed+i, "file://"+shared+"/") })
	}
}

// race runs programs on all nodes at once, while replies are lost, programs pause or are killed, and a daemon restarts.
func race(t *testing.T, c *cluster.Cluster, seed uint64, root string, flags ...string) {
	rng := rand.New(rand.NewPCG(seed, 0))
	mounts := mount(t, c, root+strings.ReplaceAll(t.Name(), "/", "-")+"/", append(flags, "--writable")...)
	stopFile := filepath.Join(t.TempDir(), "stop")
	var racers []*racer
	launch := func(role string, node int) *racer {
		r := &racer{role: role, node: node}
		r.cmd = exec.CommandContext(t.Context(), "python3", "-S", "py/racer.py", role, mounts[c.Nodes[node]],
			fmt.Sprint(rng.Uint64()), stopFile)
		r.cmd.Stdout = &r.out
		r.cmd.Stderr = os.Stderr
		must(t, r.cmd.Start())
		racers = append(racers, r)
		return r
	}
	var replies replyLoser
	c.Origin.SetFault(replies.fault)
	defer c.Origin.SetFault(nil)
	for node := range c.Nodes {
		for _, role := range []string{"names", "locks", "lock-files", "appends"} {
			launch(role, node)
		}
	}
	pause := func() { time.Sleep(time.Duration(500+rng.IntN(1000)) * time.Millisecond) }
	for range 4 {
		victim := launch("locks", rng.IntN(len(c.Nodes)))
		pause()
		must(t, victim.cmd.Process.Kill())
	}
	crashed := rng.IntN(len(c.Nodes))
	must(t, c.Nodes[crashed].Crash())
	crashedAt := monotonicNow()
	must(t, c.Nodes[crashed].Start())
	for range 4 {
		pause()
	}
	must(t, os.WriteFile(stopFile, nil, 0o644))

	byName := make(map[string][]porcupine.Operation)
	var repeatedUnlock bool
	for _, r := range racers {
		if err := r.cmd.Wait(); err != nil && r.cmd.ProcessState.Exited() {
			t.Errorf("the program for %s: %v", r.role, err)
		}
		for _, op := range r.operations(t) {
			call := op.Input.(raceCall)
			// A call that a restart interrupts is repeated, as on NFS. It can take effect twice, or take the success
			// of a rival for its own.
			isRepeated := r.node == crashed && op.Call < crashedAt && op.Return > crashedAt && call.Result == "None"
			repeatedUnlock = repeatedUnlock || (isRepeated && call.Call == "unlock")
			if (isRepeated || replies.hasLostCreation(op)) && r.role == "names" {
				call.Result = ""
				op.Input = call
				byName[call.Name] = append(byName[call.Name], op)
				if call.Call == "close" { // the claim has ended, so the repetition simply creates the file
					call.Call = "make"
					op.Input = call
				}
			}
			byName[call.Name] = append(byName[call.Name], op)
		}
	}
	if repeatedUnlock {
		excuseSharedLockFile(byName, crashedAt)
	}
	c.Origin.SetFault(nil)
	checkRace(t, byName, mounts[c.Nodes[0]])
}

// excuseSharedLockFile handles a repeated unlock that has removed the lock file of the next holder. Two programs then
// hold the lock, and remove each other's file, until one finds none. Only the calls until then count as unknown.
func excuseSharedLockFile(byName map[string][]porcupine.Operation, since int64) {
	until := int64(math.MaxInt64)
	for _, op := range byName["dotted.lock"] {
		if op.Return > since && op.Input.(raceCall).Result == "ENOENT" {
			until = min(until, op.Return)
		}
	}
	for _, name := range []string{"dotted", "dotted.lock"} {
		for i, op := range byName[name] {
			if until != math.MaxInt64 && op.Return > since && op.Call < until {
				byName[name][i].Input = raceCall{Call: op.Input.(raceCall).Call, Name: name}
			}
		}
	}
}

// checkListings checks each listing on its own, against the changes that were acknowledged. Until then, two mounts can
// disagree about a change.
func checkListings(t *testing.T, listings []porcupine.Operation, byName map[string][]porcupine.Operation) {
	for _, name := range []string{"file0", "file1", "dir0", "dir1"} {
		hasFailed := func(op porcupine.Operation) bool { return strings.HasPrefix(op.Input.(raceCall).Result, "E") }
		changes := slices.DeleteFunc(slices.Clone(byName[name]), hasFailed)
		for _, op := range listings {
			if hasFailed(op) {
				t.Fatalf("a listing has failed: %v", op.Input)
			}
			isListed := slices.Contains(strings.Fields(op.Input.(raceCall).Result), name)
			op.Input = raceCall{Call: "list", Name: name, Result: strconv.FormatBool(isListed)}
			checkHistory(t, name, append(slices.Clone(changes), op))
		}
	}
}

func checkHistory(t *testing.T, name string, history []porcupine.Operation) {
	result := porcupine.CheckOperationsTimeout(raceModel.ToModel(), history, time.Minute)
	if result == porcupine.Ok {
		return
	}
	slices.SortFunc(history, func(a, b porcupine.Operation) int { return int(a.Call - b.Call) })
	var lines []string
	for _, op := range history {
		lines = append(lines, fmt.Sprint((op.Call-history[0].Call)/1e6, (op.Return-history[0].Call)/1e6, op.Input))
	}
	t.Fatalf("the calls for %s have no legal order (%s):\n%s", name, result, strings.Join(head(lines, 150), "\n"))
}

func checkRace(t *testing.T, byName map[string][]porcupine.Operation, mount string) {
	var appended []string
	for _, op := range byName["log"] {
		appended = append(appended, op.Input.(raceCall).Result)
	}
	log, err := os.ReadFile(mount + "/log")
	must(t, err)
	if got := slices.Sorted(slices.Values(strings.Fields(string(log)))); !slices.Equal(got, slices.Sorted(slices.Values(appended))) {
		t.Errorf("the log has %d lines after %d appends:\n%q\n%q", len(got), len(appended), got, appended)
	}
	delete(byName, "log")
	listings := byName["listing"]
	delete(byName, "listing")
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		history := byName[name]
		t.Logf("%s: %d calls", name, len(history))
		hasSucceeded := func(op porcupine.Operation) bool { return !strings.HasPrefix(op.Input.(raceCall).Result, "E") }
		if !slices.ContainsFunc(history, hasSucceeded) {
			t.Errorf("no call for %s has succeeded", name)
		}
		var stale int
		for _, op := range history {
			if call := op.Input.(raceCall); call.Call != "remove" && call.Result == "ESTALE" {
				stale++
			}
		}
		if stale > 1 { // an open can lose the race with a killed writer, or with two saves
			t.Errorf("%d calls for %s have failed with ESTALE", stale, name)
		}
		checkHistory(t, name, history)
	}
	t.Logf("%d listings", len(listings))
	checkListings(t, listings, byName)
}
