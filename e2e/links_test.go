package e2e_test

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// linkBytes and linkContent follow docs/reference/link-format.md.
const linkBytes = 6007

func linkContent(target string) string { return target + strings.Repeat("\x00", linkBytes-len(target)) }

func (w writeTest) wantLink(name, target string) {
	w.Helper()
	got, err := os.Readlink(name)
	info, statErr := os.Lstat(name)
	w.ok(errors.Join(err, statErr))
	if got != target || info.Mode() != fs.ModeSymlink|0o777 || info.Size() != int64(len(target)) {
		w.Errorf("%s has target %q, mode %v and size %d, want a link to %q", name, got, info.Mode(), info.Size(), target)
	}
}

func (w writeTest) wantTree(root string, want map[string]string) {
	w.Helper()
	got := w.contents(root)
	delete(got, journalName)
	if !maps.Equal(got, want) {
		w.Errorf("%s has %.20q, want %.20q", root, got, want)
	}
}

// mountReadOnly mounts uri on the last node, without the metadata that the writers have left in the caches.
func (w writeTest) mountReadOnly(uri string, flags ...string) string {
	n := w.c.Nodes[len(w.c.Nodes)-1]
	_, err := n.Run("refresh", uri)
	w.ok(err)
	return mountOn(w.T, n, uri, flags...) + "/"
}

// saveLinks saves a checkpoint with links that point down, and a file that imitates one. It returns the tree.
func (w writeTest) saveLinks() map[string]string {
	w.ok(w.shell("mkdir tmp && echo 1 >tmp/model && ln -s model tmp/best && mv tmp step && ln -s step/ last"))
	w.save(w.a+"imitation", linkContent("step"))
	w.ok(os.Chmod(w.a+"imitation", fs.ModeSticky|0o644))
	w.sync()
	return map[string]string{
		"./": "", "step/": "", "step/model": "1\n", "step/best@": "model", "last@": "step/",
		"imitation": linkContent("step"),
	}
}

func TestLinks(t *testing.T) {
	shared := t.TempDir()
	c := start(t, cluster.Options{Nodes: 2, Flags: []string{"--origin-dir", shared}})
	for name, test := range map[string]func(writeTest, string){
		"writable": testWritableLinks, "hostile": testHostileLinks, "copies": testCopiesKeepLinks,
	} {
		for _, durability := range []string{"--durability=bucket", peerDurability} {
			t.Run(name+"-s3"+durability, func(t *testing.T) {
				w := newWriteTest(t, c, durability)
				test(w, bucketURI+w.prefix)
			})
			t.Run(name+"-dir"+durability, func(t *testing.T) {
				w := newWriteTest(t, c, durability)
				uri := "file://" + shared + "/" + w.prefix
				dirs := mount(t, c, uri, w.flags...)
				w.a = dirs[c.Nodes[0]] + "/"
				w.b = dirs[c.Nodes[1]] + "/"
				test(w, uri)
			})
		}
	}
	t.Run("archive", func(t *testing.T) {
		w := newWriteTest(t, c)
		archive := w.b
		w.a = mountOn(t, c.Nodes[0], "file://"+shared+"/archived", "--writable", "--archive", bucketURI+w.prefix) + "/"
		want := w.saveLinks()
		w.ok(os.Symlink(shared, w.a+"outside"))
		want["outside@"] = shared
		_, err := c.Nodes[0].Command("sync", w.a)
		w.ok(err)
		_ = os.Remove(archive + ".shardwell-incomplete") // it may exist
		w.ok(os.RemoveAll(archive + "tmp"))              // a pass may have copied it before its rename
		w.wantTree(archive, want)
	})
	t.Run("requests", func(t *testing.T) { testLinkRequests(newWriteTest(t, c)) })
	t.Run("hub", func(t *testing.T) { testHubCache(newWriteTest(t, c)) })
	t.Run("uris-s3", func(t *testing.T) {
		w := newWriteTest(t, c)
		testLinksInURIs(w, bucketURI+w.prefix, shared)
	})
	t.Run("uris-dir", func(t *testing.T) {
		w := newWriteTest(t, c)
		uri := "file://" + shared + "/" + w.prefix
		w.a = mountOn(t, c.Nodes[0], uri, "--writable") + "/"
		testLinksInURIs(w, uri, shared)
	})
	t.Run("programs", func(t *testing.T) { testProgramsWithLinks(newWriteTest(t, c)) })
}

// SEMANTICS D44: `symlink` stores a link before it returns, in order with other changes. The link can have any target
// of up to 1,023 bytes, and can be read, renamed and removed on every node as on a local disk. No other call makes a
// link, whatever a program writes.
func testWritableLinks(w writeTest, _ string) {
	want := w.saveLinks()
	w.wantTree(w.b, want)
	w.fails(os.Symlink("other", w.b+"last"), syscall.EEXIST)
	roots := []string{w.a, w.b}
	for i, target := range []string{"/etc/passwd", "../..", "a\n\xff ?", strings.Repeat("\xfe", 1023), "step/best"} {
		w.ok(os.Symlink(target, roots[i%2]+"new"))
		w.ok(os.Rename(roots[i%2]+"new", roots[i%2]+"last"))
		w.wantLink(w.a+"last", target)
		w.wantLink(w.b+"last", target)
	}
	w.wantMounted("last", "1\n")

	// These objects have the same content, and so the same ETag.
	w.ok(os.Remove(w.b + "last"))
	w.ok(os.Symlink("step", w.b+"last"))
	w.wantLink(w.a+"last", "step")
	w.ok(os.Rename(w.b+"imitation", w.b+"last"))
	w.wantMounted("last", linkContent("step"))
	w.ok(os.Symlink("step", w.b+"new"))
	w.ok(os.Rename(w.b+"new", w.b+"last"))
	w.sync()
	w.wantLink(w.a+"last", "step")

	dir, err := os.Open(w.a) // the lookups of an unlink may use an open listing
	w.ok(err)
	defer dir.Close()
	_, err = dir.ReadDir(-1)
	w.ok(errors.Join(err, syscall.Unlink(w.a+"last/model")))
	w.wantMounted("step/model", absent)
}

// SEMANTICS N6: A read-only mount follows a symbolic link only if its target is relative and has no `..` component, or
// is a blob of a Hugging Face cache within the mount. Any other link is listed and reported by `shardwell status`, but
// reading or following it fails with EACCES. `shardwell get` copies a link only if a mount would follow it and it leads
// to nothing but files of the same copy.
func testHostileLinks(w writeTest, uri string) {
	outside := w.TempDir()
	w.ok(os.WriteFile(outside+"/secret", []byte("secret"), 0o644))
	up := strings.Repeat("../", 20)
	hostile := map[string]string{
		"absolute": outside, "up": up + outside, "middle": "d/./" + up + outside, "parent": "..", "last": "d/..",
		"slashes": "/" + outside + "/", "proc": "/proc/self/root" + outside,
	}
	w.ok(os.Mkdir(w.a+"d", 0o755))
	for name, target := range hostile {
		w.ok(os.Symlink(target, w.a+name))
	}
	w.save(w.a+"d/..a..", "data")
	w.ok(errors.Join(os.Symlink("./absolute", w.a+"chain"), os.Symlink("./d//..a..", w.a+"dots")))

	n := w.c.Nodes[1]
	empty := w.TempDir()
	w.ok(os.Symlink(empty, w.b+"point"))
	if r, err := n.Run("mount", uri, w.b+"point"); err == nil || !strings.Contains(r.Stderr, "symbolic link") {
		w.Errorf("a mount through a link printed %q, %v", r.Stderr, errors.Join(err, n.Umount(empty)))
	}
	w.ok(os.Remove(w.b + "point"))
	w.sync()

	readOnly := w.mountReadOnly(uri)
	entries, err := os.ReadDir(readOnly)
	w.ok(err)
	links := 0
	for _, e := range entries {
		if e.Type() == fs.ModeSymlink {
			links++
		}
	}
	if links != len(hostile)+2 {
		w.Errorf("the listing has %d links: %v", links, entries)
	}
	for name := range hostile {
		_, err = os.Readlink(readOnly + name)
		w.fails(err, syscall.EACCES)
		_, err = os.ReadFile(readOnly + name + "/secret")
		w.fails(err, syscall.EACCES)
	}
	_, err = os.ReadFile(readOnly + "chain/secret")
	w.fails(err, syscall.EACCES)
	if data, err := os.ReadFile(readOnly + "dots"); string(data) != "data" {
		w.Errorf("a link that points down leads to %q, %v", data, err)
	}
	const reason = "is a link whose target is absolute or contains .."
	if r, err := n.Command("status", readOnly); !strings.Contains(r.Stdout, reason) {
		w.Errorf("the status of the mount is %q, %v", r.Stdout, err)
	}
	status, err := n.Status()
	for name := range hostile {
		if !strings.Contains(fmt.Sprint(status.SkippedKeys), w.prefix+name+" "+reason) {
			w.Errorf("the status of the node lacks %s: %v, %v", name, status.SkippedKeys, err)
		}
	}

	copied := w.TempDir() + "/"
	if r, err := n.Run("get", uri, copied); err == nil || strings.Count(r.Stderr, reason) != len(hostile) {
		w.Errorf("get printed %q, %v", r.Stderr, err)
	}
	w.wantTree(copied, map[string]string{
		"./": "", "d/": "", "d/..a..": "data", "dots@": "./d//..a..",
	})
	for _, through := range []string{"absolute/secret", "up/secret", "dots/x", "last/d/..a.."} { // the daemon
		if _, err := n.Run("get", uri+through, copied); err == nil {
			w.Errorf("get has followed the link in %s", through)
		}
	}
	elsewhere := w.TempDir() + "/"
	w.ok(os.Symlink(elsewhere, w.a+"destination"))
	if _, err := n.Run("get", uri+"d", w.a+"destination"); err == nil {
		w.Error("get has followed a link to its destination")
	}
	w.wantTree(elsewhere, map[string]string{"./": ""})
}

func testCopiesKeepLinks(w writeTest, uri string) {
	want := w.saveLinks()
	n := w.c.Nodes[1]
	readOnly := w.mountReadOnly(uri, "--consistency", "open")
	w.wantTree(readOnly, want)
	w.wantLink(readOnly+"last", "step/")
	copied := w.TempDir() + "/"
	for range 2 {
		_, err := n.Run("get", uri, copied)
		w.ok(err)
		w.wantTree(copied, want)
	}
	listed := w.mountReadOnly(uri, "--consistency", "immutable")
	dir, err := os.Open(listed)
	w.ok(err)
	_, err = dir.Readdirnames(-1)
	w.ok(errors.Join(err, dir.Close()))

	manifest := w.TempDir() + "/v1"
	var flags []string
	if path, ok := strings.CutPrefix(uri, "file://"); ok {
		flags = []string{"--origin-dir", strings.TrimSuffix(path, w.prefix)}
	}
	runSnapshot(w.T, w.c, append([]string{"create", manifest, uri}, flags...)...)
	snapshot := mountOn(w.T, n, uri, "--snapshot", manifest) + "/"
	w.wantTree(snapshot, want)

	w.ok(w.shell("ln -sfn other last"))
	w.sync()
	w.wantLink(snapshot+"last", "step/")
	w.wantLink(readOnly+"last", "other")
	w.wantLink(listed+"last", "other") // the listed version is gone
}

// A listing costs a HEAD only for the files that have the size of a link. The mark alone makes no link.
func testLinkRequests(w writeTest) {
	const files = 30
	put(w.T, w.c, w.prefix+"plain/", files, linkBytes-1)
	marks := map[string]string{"shardwelllink": base64.RawURLEncoding.EncodeToString([]byte("plain"))}
	for name, size := range map[string]int64{"link": linkBytes, "marked": 5} {
		_, err := w.s3.PutObject(w.Context(), bucket, w.prefix+name, bytes.NewReader(make([]byte, size)), size,
			minio.PutObjectOptions{UserMetadata: marks})
		w.ok(err)
	}
	// Showing an object that may just have been written expires all earlier responses. Modification times and the
	// origin's clock are each uncertain by a second.
	time.Sleep(2500 * time.Millisecond)
	readOnly := mountOn(w.T, w.c.Nodes[1], bucketURI+w.prefix) + "/"
	w.c.Origin.Reset()
	out, err := command(w.T, time.Minute, "find", readOnly, "-printf", "%y")
	w.ok(err)
	if strings.Count(out, "l") != 1 || strings.Count(out, "f") != files+1 {
		w.Errorf("the mount has the types %s", out)
	}
	for range 3 {
		w.wantLink(readOnly+"link", "plain")
	}
	// The mounts of earlier subtests still poll their own prefixes.
	requests := w.c.Origin.Requests().Where(func(r origin.Request) bool { return strings.HasPrefix(r.Key, w.prefix) })
	heads := requests.Of(origin.OpHead).Where(func(r origin.Request) bool {
		return !r.Hedge && !strings.HasSuffix(r.Key, "/")
	})
	if len(heads) != 1 || len(requests.Of(origin.OpGet)) > 0 {
		w.Errorf("got %v, want one HEAD and no GET", requests)
	}
}

// Each command fails for a link in its argument, and prints the URI of the target.
func testLinksInURIs(w writeTest, uri, shared string) {
	w.ok(w.shell(fmt.Sprintf(`set -e; mkdir -p 500/sub snapshots/r; echo 1 >500/sub/model; ln -s 500 last
		ln -s 500/sub/model last.pt; ln -s ../../blobs/%040d snapshots/r/a`, 0)))
	n := w.c.Nodes[0]
	expand := strings.NewReplacer("URI/", uri, "MOUNT/", mountOn(w.T, n, uri)+"/", "EMPTY", w.TempDir(), "SHARED", shared).Replace
	cases := map[string]string{
		"get URI/last.pt EMPTY":                   "500/sub/model",
		"get URI/last/ EMPTY":                     "500",
		"get URI/last/sub/model EMPTY":            "500/sub/model",
		"get URI/last/sub/* EMPTY":                "500/sub",
		"get URI/{last,x}/sub EMPTY":              "500/sub",
		"get URI/*.pt EMPTY":                      "500/sub/model",
		"get URI/snapshots/r EMPTY":               "blobs/0",
		"warm --pin URI/last.pt":                  "500/sub/model",
		"warm --evict URI/last.pt":                "500/sub/model",
		"warm --evict URI/last/sub/":              "500/sub",
		"warm --check URI/last/sub":               "500/sub",
		"warm URI/last/":                          "500",
		"warm URI/last/*/model":                   "500/*/model",
		"warm URI/*.pt":                           "500/sub/model",
		"warm URI/snapshots/r":                    "blobs/0",
		"warm MOUNT/last/sub":                     "500/sub",
		"warm MOUNT/snapshots/r":                  "blobs/0",
		"mount URI/last EMPTY":                    "500",
		"mount URI/last/sub EMPTY":                "500/sub",
		"mount --writable URI/last/new EMPTY":     "500/new",
		"mount --snapshot URI/last.pt URI/ EMPTY": "500/sub/model",
		"refresh URI/last/sub":                    "500/sub",
		"doctor URI/last":                         "500",

		"snapshot create EMPTY/v URI/last --origin-dir SHARED":      "500",
		"snapshot create EMPTY/v URI/snapshots --origin-dir SHARED": "blobs/0",
		"snapshot delete URI/last.pt":                               "500/sub/model",
	}
	if strings.HasPrefix(uri, bucketURI) {
		cases["snapshot create URI/last/v URI/500"] = "500/v"
		cases["snapshot list URI/last"] = "500"
		cases["mount --writable --archive URI/last/new file://SHARED/source EMPTY"] = "500/new"
	}
	for line, target := range cases {
		args := strings.Fields(expand(line))
		var r cluster.Result
		var err error
		switch args[0] {
		case "snapshot":
			r.Stderr, err = trySnapshot(w.T, w.c, args[1:]...)
		default:
			r, err = n.Run(args...)
		}
		if err == nil || !strings.Contains(r.Stdout+r.Stderr, uri+target) {
			w.Errorf("%s printed %q, %v", line, r.Stdout+r.Stderr, err)
		}
	}
	_, err := n.Command("plan", expand("MOUNT/"), "last/sub/model")
	w.ok(err)
	if r, err := n.Command("plan", expand("MOUNT/")); !strings.Contains(r.Stdout, "next 500/sub/model") {
		w.Errorf("the plan of a link is %q, %v", r.Stdout, err)
	}
	for _, line := range []string{"URI/", "URI/last URI/500", "URI/last.pt URI/500/sub/model", "URI/last.pt URI/5*/*/*"} {
		_, err := n.Run(strings.Fields(expand("warm " + line))...)
		w.ok(err)
	}
	w.wantLink(w.a+"last", "500")
	w.ok(os.Symlink("../500/sub/model", w.a+"snapshots/best"))
	w.sync()
	if r, err := n.Run("warm", uri+"snapshots/best"); err == nil {
		w.Errorf("a warm-up of a link that points up printed %q", r.Stdout+r.Stderr)
	}
}

func testHubCache(w writeTest) {
	w.ok(w.shell(fmt.Sprintf(`set -e; mkdir -p m/blobs m/snapshots/r/sub; echo 1 >m/blobs/%040[1]d
		ln -s ../../blobs/%040[1]d m/snapshots/r/a; ln -s ../../../blobs/%040[1]d m/snapshots/r/sub/b`, 0)))
	uri := bucketURI + w.prefix
	copied := w.TempDir() + "/"
	_, err := w.c.Nodes[1].Run("get", uri, copied)
	w.ok(err)
	for _, root := range []string{copied, w.mountReadOnly(uri)} {
		for _, name := range []string{"a", "sub/b"} {
			if data, err := os.ReadFile(root + "m/snapshots/r/" + name); string(data) != "1\n" {
				w.Errorf("%s in %s has %q, %v", name, root, data, err)
			}
		}
	}
	_, err = os.Readlink(w.mountReadOnly(uri+"m/snapshots") + "r/a") // it would leave this mount
	w.fails(err, syscall.EACCES)
}

func testProgramsWithLinks(w writeTest) {
	local := w.TempDir() + "/"
	w.ok(w.shell(fmt.Sprintf(`set -e; python3 -m venv --without-pip env; %senv/bin/python -c 'import json'
		tar cf %s/env.tar env; tar xf %[2]s/env.tar -C %[2]s; mkdir copy; tar xf %[2]s/env.tar -C copy`, w.b, local)))
	w.wantTree(w.b+"copy/env/", w.contents(local+"env/"))
}

// A descriptor reaches a link without a lookup. So does a path, if the daemon restarts just after the lookup.
func TestOpenLinkSurvivesRestart(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2, Keeper: true})
	for mode, flags := range map[string][]string{"bucket": nil, "peer": {peerDurability}} {
		t.Run(mode, func(t *testing.T) {
			w := newWriteTest(t, c, flags...)
			w.ok(os.Symlink("target", w.a+"link"))
			fd, err := unix.Open(w.a+"link", unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
			w.ok(err)
			defer unix.Close(fd)
			w.restart()
			target := make([]byte, 16)
			n, err := unix.Readlinkat(fd, "", target)
			w.ok(err)
			if string(target[:n]) != "target" {
				t.Errorf("target = %q", target[:n])
			}
			w.ok(os.Remove(w.b + "link")) // on the first mount, the lookup would restore the target
			_, err = unix.Readlinkat(fd, "", target)
			w.ok(err)
		})
	}
}

func TestLinksSurviveRestartAndOutage(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1, Keeper: true, Flags: []string{"--origin-timeout", "5s"}})
	n := c.Nodes[0]
	w := newWriteTest(t, c)
	want := w.saveLinks()
	readOnly := w.mountReadOnly(bucketURI + w.prefix)
	w.wantTree(readOnly, want)
	w.ok(errors.Join(n.Crash(), n.Start()))
	w.wantTree(w.a, want)
	w.wantTree(readOnly, want)

	// After a crash, only the pin has the target of this link.
	w.ok(w.shell("mkdir pinned && ln -s target pinned/link"))
	_, err := n.Run("warm", "--pin", bucketURI+w.prefix+"pinned/")
	w.ok(err)
	pinned := mountOn(t, n, bucketURI+w.prefix+"pinned/") + "/"
	w.ok(errors.Join(c.Origin.Stop(), n.Crash(), n.Start()))
	w.wantLink(pinned+"link", "target")
	var attrs unix.Statx_t // the kernel's copy would hide a failure
	w.ok(unix.Statx(unix.AT_FDCWD, readOnly+"imitation", unix.AT_STATX_FORCE_SYNC, unix.STATX_TYPE, &attrs))
	if data, err := os.ReadFile(readOnly + "imitation"); string(data) != want["imitation"] {
		t.Errorf("a file with the size of a link has %d bytes: %v", len(data), err)
	}
}
