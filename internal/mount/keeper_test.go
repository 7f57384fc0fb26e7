package mount

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount/mountpb"
	"github.com/shardwell/shardwell/objstore/hf/hftest"
)

// startKeeper runs a keeper on cfg.KeeperSocket until stop is called or the test ends.
func startKeeper(t *testing.T, cfg config.Config) (stop func()) {
	t.Helper()
	l, err := handover.Listen(cfg.KeeperSocket)
	must(t, err)
	k := &handover.Keeper{ReconnectTimeout: time.Minute, ServeTimeout: time.Minute, Logf: t.Logf}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- k.Run(ctx, l) }()
	stop = sync.OnceFunc(func() {
		cancel()
		must(t, <-done)
	})
	t.Cleanup(stop)
	return stop
}

func keeperConfig(t *testing.T) config.Config {
	cfg := testConfig(t)
	cfg.KeeperSocket = filepath.Join(t.TempDir(), "k")
	return cfg
}

func takeOver(t *testing.T, cfg config.Config) *fixture {
	t.Helper()
	k, err := Acquire(t.Context(), cfg, TakeOverWait, "test", discard)
	must(t, err)
	return start(t, cfg, k)
}

// awaitReconnect waits until f's mount is registered over a connection other than old.
func (f *fixture) awaitReconnect(old *handover.Client) {
	eventually(f.t, "the mount is registered again", func() bool {
		r := f.cfg.Keeper.registrationOf(f.All()[0])
		return r != nil && r.client != old
	})
}

func TestMountsSurviveRestart(t *testing.T) {
	cfg := keeperConfig(t)
	stopKeeper := startKeeper(t, cfg)
	first, dir := takeOver(t, cfg), mountpoint(t)
	first.mount("train", dir, options{"fileMode": "0400"})
	a, b := open(t, dir+"/a"), open(t, dir+"/b")
	var before, after unix.Stat_t
	must(t, unix.Stat(dir+"/b", &before))
	first.stop()
	if n := first.claims.Load(); n != 1 {
		t.Errorf("%d dataset claims during a restart, want 1", n)
	}

	cfg.VerifyReads, cfg.UID = "always", 1234 // must not affect existing mounts
	second := takeOver(t, cfg)
	a.want("train/a")
	must(t, unix.Stat(dir+"/b", &after))
	if after.Ino != before.Ino || after.Uid != before.Uid || after.Mode&0o777 != 0o400 {
		t.Errorf("stat after restart = %+v, want %+v", after, before)
	}
	if !second.mount("train", dir, options{"fileMode": "0400", "verifyReads": "auto", "uid": "0"}).Existing {
		t.Error("repeated request did not match the resumed mount")
	}
	if state, n := second.KeeperState(), second.Resuming(); state != "connected" || n != 0 {
		t.Errorf("KeeperState, Resuming = %q, %d; want connected, 0", state, n)
	}

	old := second.cfg.Keeper.connection()
	stopKeeper()
	startKeeper(t, cfg)
	second.awaitReconnect(old)
	second.stop()
	third := takeOver(t, cfg)
	b.want("train/b")
	a.close()
	b.close()
	close(third.drained)
	third.stop()
	if isMounted(dir) {
		t.Error("a drained node left its mount")
	}
}

func TestHubMountKeepsCommitAcrossRestarts(t *testing.T) {
	hub := hftest.New(t, hftest.Config{Repo: "org/model"})
	t.Setenv("HF_ENDPOINT", hub.URL)
	hub.Commit(map[string][]byte{"a": []byte("old"), "b": []byte("old"), "c": []byte("old")})
	cfg := keeperConfig(t)
	startKeeper(t, cfg)
	f, dir := takeOver(t, cfg), mountpoint(t)
	req := Request{URI: "hf://org/model", Dir: dir}
	_, err := f.Mount(t.Context(), req)
	must(t, err)
	opened := open(t, dir+"/a")
	hub.Commit(map[string][]byte{"a": []byte("new"), "b": []byte("new")})

	for _, name := range []string{"/b", "/c"} {
		f.stop()
		f = takeOver(t, cfg)
		wantFile(t, dir+name, "old")
		_, err = f.Mount(t.Context(), req) // rewrites the mount's record
		must(t, err)
	}
	opened.want("old")
	opened.close()
	close(f.drained)
}

func TestAcquireWithoutKeeper(t *testing.T) {
	cfg := keeperConfig(t)
	if _, err := Acquire(t.Context(), cfg, TakeOverCheck, "test", discard); !errors.Is(err, handover.ErrNoKeeper) {
		t.Errorf("check = %v, want ErrNoKeeper", err)
	}
	if k, err := Acquire(t.Context(), cfg, TakeOverWait, "test", discard); err != nil || k == nil || k.connection() != nil {
		t.Errorf("Acquire = %+v, %v; want a disconnected keeper", k, err)
	}
}

func TestAcquireRejectsIncompatibleMounts(t *testing.T) {
	cfg := keeperConfig(t)
	startKeeper(t, cfg)
	req := Request{URI: "s3://data/x", Dir: "/data", Credentials: auth.Credentials{AccessKey: "a", SecretKey: "b"}}
	m, err := newMount(cfg, req)
	must(t, err)
	data, err := encodeRecord(m, req)
	must(t, err)
	decoded, creds, err := decodeRecord(cfg, data)
	if err != nil || creds != req.Credentials || decoded.Dataset() != m.Dataset() || !reflect.DeepEqual(decoded.Options, m.Options) {
		t.Fatalf("decodeRecord = %+v, %v; want %+v", decoded, err, m)
	}
	current, err := handover.Dial(cfg.KeeperSocket, "current process")
	must(t, err)
	defer current.Close()
	_, err = current.Acquire(t.Context(), false)
	must(t, err)
	dev, w, err := os.Pipe() // stands in for /dev/fuse
	must(t, err)
	defer dev.Close()
	defer w.Close()
	valid := string(data)
	changed := func(change func(*mountpb.Record)) string {
		var r mountpb.Record
		must(t, proto.Unmarshal(data, &r))
		change(&r)
		return string(marshal(&r))
	}
	for _, tt := range []struct {
		record      string
		layoutDelta byte
		want        string
	}{
		{valid, 0, ""},
		{valid, 1, handover.ErrVersion.Error()},
		{changed(func(r *mountpb.Record) { r.Version = 2 }), 0, "version 2, want 1"},
		{`nonsense`, 0, "malformed"},
		{changed(func(r *mountpb.Record) { r.Node = []byte("/other.sock") }), 0, "belongs to the node at /other.sock"},
		{changed(func(r *mountpb.Record) { r.Request.Options["color"] = []byte("1") }), 0, `unknown option "color"`},
	} {
		state, err := handover.NewArea([]byte(tt.record))
		must(t, err)
		const layoutOffset = 8
		_, err = state.File().WriteAt([]byte{handover.LayoutVersion + tt.layoutDelta}, layoutOffset)
		must(t, err)
		id, err := current.Deposit(handover.Session{Dir: "/data", Device: "0:1", Dev: dev, Area: state.File()})
		must(t, err)
		_, err = Acquire(t.Context(), cfg, TakeOverCheck, "test", discard)
		if tt.want == "" {
			must(t, err)
		} else {
			wantError(t, err, tt.want)
		}
		if isClosed(current.Yield()) || isClosed(current.Gone()) {
			t.Fatal("the check disturbed the serving process")
		}
		must(t, errors.Join(current.Drop(id), state.Close()))
	}
}

func TestUnresumableMountIsDroppedOnceUnmounted(t *testing.T) {
	cfg := keeperConfig(t)
	startKeeper(t, cfg)
	first := takeOver(t, cfg)
	dir := first.mountNew("train")
	must(t, first.All()[0].state.SetRecord([]byte("nonsense")))
	first.stop()
	if _, err := Acquire(t.Context(), cfg, TakeOverCheck, "test", discard); !errors.Is(err, handover.ErrVersion) {
		t.Errorf("check = %v, want ErrVersion", err)
	}
	second := takeOver(t, cfg) // starts although it can resume nothing
	if n := second.Resuming(); n != 1 {
		t.Errorf("Resuming = %d, want 1", n)
	}
	if list := second.Unresumed(); len(list) != 1 || list[0].Dir != dir || list[0].Cause == "" {
		t.Errorf("Unresumed = %v", list)
	}
	must(t, unix.Unmount(dir, unix.MNT_FORCE|unix.MNT_DETACH))
	eventually(t, "the mount is dropped", func() bool { return second.Resuming() == 0 })
	if list := second.Unresumed(); len(list) != 0 {
		t.Errorf("Unresumed = %v after the unmount", list)
	}
	second.mount("train", dir, nil)
}

// A mount that cannot resume can be unmounted although it is in use. It is listed until its users have left.
func TestUnmountOfUnresumableMount(t *testing.T) {
	cfg := keeperConfig(t)
	startKeeper(t, cfg)
	first := takeOver(t, cfg)
	dir := first.mountNew("train")
	user, err := unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0)
	must(t, err)
	must(t, first.All()[0].state.SetRecord([]byte("nonsense")))
	first.stop()
	second := takeOver(t, cfg)
	err = second.Unmount(t.Context(), dir)
	if err != nil {
		t.Errorf("Unmount: %v", err)
		must(t, unix.Unmount(dir, unix.MNT_DETACH))
	}
	if list := second.Unresumed(); len(list) != 1 || second.Resuming() != 1 {
		t.Errorf("Unresumed = %v while %d mounts are resuming", list, second.Resuming())
	}
	second.mount("train", dir, nil)
	wantFile(t, dir+"/a", "train/a")
	must(t, unix.Close(user))
	eventually(t, "the old mount is dropped", func() bool { return second.Resuming() == 0 })
	if list := second.Unresumed(); len(list) != 0 {
		t.Errorf("Unresumed = %v after the last user has left", list)
	}
	must(t, second.Unmount(t.Context(), dir))
}

func TestNodeDoesNotClaimAnotherNodesMounts(t *testing.T) {
	cfg := keeperConfig(t)
	startKeeper(t, cfg)
	first := takeOver(t, cfg)
	dir := first.mountNew("train")
	first.stop()
	other := cfg
	other.ControlSocket += "2"
	if _, err := Acquire(t.Context(), other, TakeOverWait, "test", discard); !errors.Is(err, errForeignMount) {
		t.Errorf("Acquire = %v, want a refusal", err)
	}
	must(t, takeOver(t, cfg).Unmount(t.Context(), dir))
}

func TestResumeDistinguishesMountsOfOneDirectory(t *testing.T) {
	cfg := keeperConfig(t)
	startKeeper(t, cfg)
	first := takeOver(t, cfg)
	dir := first.mountNew("train")
	detached := open(t, dir+"/a")
	must(t, unix.Unmount(dir, unix.MNT_DETACH))
	first.mount("test", dir, nil)
	attached := open(t, dir+"/a")
	first.stop()

	second := takeOver(t, cfg)
	detached.want("train/a")
	detached.close()
	eventually(t, "the detached mount ends", func() bool { return len(second.table.running()) == 1 })
	if all := second.All(); len(all) != 1 || all[0].URI != second.uri("test") {
		t.Errorf("All = %v, want only the attached mount", all)
	}
	attached.want("test/a")
	attached.close()
	must(t, second.Unmount(t.Context(), dir))
}

func TestReconnectToSameKeeper(t *testing.T) {
	cfg := keeperConfig(t)
	startKeeper(t, cfg)
	first := takeOver(t, cfg)
	dir := first.mountNew("train")
	old := first.cfg.Keeper.client.Load()
	old.Close()
	first.awaitReconnect(old)
	first.stop()
	second := takeOver(t, cfg)
	if n := len(second.table.running()); n != 1 {
		t.Errorf("resumed %d mounts, want 1", n)
	}
	wantFile(t, dir+"/a", "train/a")
	must(t, second.Unmount(t.Context(), dir))
}

func TestUnresumableMountDoesNotStopOthers(t *testing.T) {
	cfg := keeperConfig(t)
	startKeeper(t, cfg)
	first := takeOver(t, cfg)
	bad := first.mountNew("test")
	must(t, first.All()[0].state.SetRecord([]byte("nonsense")))
	good := first.mountNew("train")
	if _, err := Acquire(t.Context(), cfg, TakeOverNow, "test", discard); !errors.Is(err, handover.ErrVersion) {
		t.Errorf("Acquire while another process serves = %v, want ErrVersion", err)
	}
	if isClosed(first.cfg.Keeper.client.Load().Yield()) {
		t.Error("the serving process was asked to exit")
	}
	first.stop()

	second := takeOver(t, cfg)
	wantFile(t, good+"/a", "train/a")
	must(t, unix.Unmount(bad, unix.MNT_FORCE|unix.MNT_DETACH))
	eventually(t, "the bad mount is dropped", func() bool { return second.Resuming() == 0 })
	must(t, second.Unmount(t.Context(), good))
}
