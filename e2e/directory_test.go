package e2e_test

import (
	"encoding/binary"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
)

// The oracle of these tests is the directory itself.

// A person is the arguments of setpriv for one user.
type person string

const administrator person = "--reuid 0 --regid 0 --clear-groups"

var people = []person{
	"--reuid 1001 --regid 1001 --groups 2001",
	"--reuid 1002 --regid 1002 --groups 2001,2002",
	"--reuid 1003 --regid 2002 --clear-groups",
	"--reuid 1004 --regid 1004 --clear-groups",
}

// try runs a script in dir, which it enters as root.
func (p person) try(t *testing.T, dir, script string) (string, error) {
	return command(t, toolWait, "sh", "-c", `cd "$0" && umask 022 && exec setpriv $1 bash -ec "$2"`, dir, string(p), script)
}

func (p person) run(t *testing.T, dir, script string) string {
	t.Helper()
	out, err := p.try(t, dir, script)
	if err != nil {
		t.Fatalf("%s: %s: %s%v", p, script, out, err)
	}
	return out
}

// reachableDir returns a directory that every user can reach by its path.
func reachableDir(t *testing.T) string {
	dir := t.TempDir()
	must(t, os.Chmod(filepath.Dir(dir), 0o755))
	return dir
}

// setACL gives a file a list with one further user and one further group.
func setACL(t *testing.T, rng *rand.Rand, name, attr string) {
	bits := func() uint16 { return []uint16{0, 5, 5, 7}[rng.IntN(4)] }
	value := binary.LittleEndian.AppendUint32(nil, 2)
	for _, e := range []struct {
		tag, bits uint16
		id        uint32
	}{
		{1, 7, 0}, {2, bits(), 1001 + rng.Uint32N(4)}, {4, bits(), 0}, {8, bits(), 2001 + rng.Uint32N(2)}, {16, 7, 0},
		{32, bits() &^ 2, 0},
	} {
		value = binary.LittleEndian.AppendUint16(value, e.tag)
		value = binary.LittleEndian.AppendUint16(value, e.bits)
		value = binary.LittleEndian.AppendUint32(value, e.id)
	}
	must(t, syscall.Setxattr(name, attr, value, 0))
}

// makeOwnedTree fills root with files of various owners, groups, modes and ACLs, and returns the relative paths.
func makeOwnedTree(t *testing.T, seed uint64, root string) (dirs, files []string) {
	rng := rand.New(rand.NewPCG(seed, 0))
	protect := func(name string, modes ...uint32) {
		must(t, os.Chown(name, []int{0, 1001, 1002, 1003}[rng.IntN(4)], []int{0, 1001, 2001, 2002}[rng.IntN(4)]))
		must(t, syscall.Chmod(name, modes[rng.IntN(len(modes))]))
		if rng.IntN(4) == 0 {
			setACL(t, rng, name, "system.posix_acl_access")
		}
	}
	must(t, os.MkdirAll(root, 0o755))
	dirs = []string{"."}
	for i := range 8 {
		dir := filepath.Join(dirs[rng.IntN(min(len(dirs), 3))], fmt.Sprint("d", i))
		dirs = append(dirs, dir)
		must(t, os.Mkdir(root+"/"+dir, 0o755))
		protect(root+"/"+dir, 0o755, 0o777, 0o777, 0o2775, 0o770, 0o750, 0o711, 0o700, 0o1777)
	}
	for i := range 40 {
		file := filepath.Join(dirs[rng.IntN(len(dirs))], fmt.Sprint("f", i))
		files = append(files, file)
		must(t, os.WriteFile(root+"/"+file, []byte(file+"\n"), 0o600))
		protect(root+"/"+file, 0o644, 0o664, 0o666, 0o660, 0o640, 0o604, 0o600, 0o755)
	}
	setACL(t, rng, root+"/"+dirs[1], "system.posix_acl_default")
	return dirs, files
}

// visibleTo describes what each user can read, list and find below dir.
func visibleTo(t *testing.T, dir string, names []string) string {
	var all strings.Builder
	for _, p := range people {
		all.WriteString(string(p) + "\n" + p.run(t, dir, `shopt -s nullglob; for f in `+strings.Join(names, " ")+`; do
			if [ -d $f ]; then echo $f: $f/*; elif read -r line <$f; then echo $f reads $line; elif [ -e $f ]; then echo $f; fi
		done 2>/dev/null`))
	}
	return all.String()
}

func wantSameLines(t *testing.T, what, got, want string) {
	t.Helper()
	gotLines := strings.Split(got, "\n")
	for i, line := range strings.Split(want, "\n") {
		if i >= len(gotLines) || gotLines[i] != line {
			t.Fatalf("%s: got %q, want %q", what, gotLines[min(i, len(gotLines)-1)], line)
		}
	}
}

func TestSharedMountsGrantWhatTheDirectoryGrants(t *testing.T) {
	shared := reachableDir(t)
	c := start(t, cluster.Options{Nodes: 2, Flags: []string{"--origin-dir", shared}})
	origin := shared + "/team/data"
	dirs, files := makeOwnedTree(t, seed, origin)
	names := append(dirs, files...)
	for i, file := range files[:6] {
		names = append(names, fmt.Sprint("link", i))
		must(t, os.Symlink(file, fmt.Sprint(origin, "/link", i)))
	}
	want := visibleTo(t, origin, names)
	kinds := [][]string{{}, {"--consistency=open"}, {"--writable"}, {"--writable", "--file-mode=0666", "--dir-mode=0777"}}
	for i, flags := range kinds {
		dir := mountOn(t, c.Nodes[i%2], "file://"+origin, append(flags, "--allow-other")...)
		administrator.run(t, dir, "cat "+strings.Join(files, " ")) // the caches have everything
		for range 2 {
			wantSameLines(t, fmt.Sprint(flags), visibleTo(t, dir, names), want)
		}
	}

	must(t, os.Chown(shared+"/team", 0, 2001))
	must(t, os.Chmod(shared+"/team", 0o750))
	must(t, os.WriteFile(origin+"/public", []byte("1\n"), 0o644))
	for _, flags := range kinds {
		dir := mountOn(t, c.Nodes[0], "file://"+origin, append(flags, "--allow-other", "--consistency=open")...)
		people[0].run(t, dir, "cat public; ls")
		people[3].run(t, dir, "if cat public || stat public || ls; then exit 1; fi")
	}
}

// ownersBelow describes who owns the files below root, and returns their names.
func ownersBelow(t *testing.T, root string) (text string, names []string) {
	must(t, filepath.WalkDir(root, func(name string, e fs.DirEntry, err error) error {
		var st syscall.Stat_t
		if err != nil || strings.Contains(name, ".shardwell") || syscall.Lstat(name, &st) != nil {
			return err
		}
		name, _ = filepath.Rel(root, name)
		names = append(names, name)
		text += fmt.Sprintf("%s %d:%d %o\n", name, st.Uid, st.Gid, st.Mode&0o444)
		return nil
	}))
	return text, names
}

func TestProgramsLeaveTheReadersThatTheyWouldInTheDirectory(t *testing.T) {
	shared := reachableDir(t)
	programs := []string{
		"sed -i s/f/g/ FILE", "echo more >>FILE", "echo new >FILE", "chmod 640 FILE", "chmod go+r FILE", "chmod 600 FILE",
		"chgrp 2002 FILE", "chown 1003:2001 FILE", "cp FILE NEW", "cp -p FILE NEW", "mv -f FILE NEW", "mv -f FILE OTHER",
		"echo 1 >NEW", "install -m 640 FILE NEW",
		"mkdir -m 750 NEW", "tar c FILE | tar x -C DIR --transform 's,.*/,,' --backup=none",
		"exec 3>>FILE; echo 1 >&3; mv -f FILE NEW",
	}
	for name, flags := range map[string][]string{"bucket": {}, "peer": {peerDurability}, "alone": {peerDurability}} {
		t.Run(name, func(t *testing.T) {
			nodes := 1
			if name == "peer" {
				nodes = 2
			}
			c := start(t, cluster.Options{Nodes: nodes, Flags: []string{"--origin-dir", shared}})
			seed := seed + uint64(len(name))
			rng := rand.New(rand.NewPCG(seed, 1))
			origin := shared + "/" + name
			twin := origin + "-twin"
			dirs, files := makeOwnedTree(t, seed, origin)
			makeOwnedTree(t, seed, twin)
			dir := mountOn(t, c.Nodes[0], "file://"+origin, append(flags, "--writable", "--allow-other")...)
			succeeded := 0
			for i := range 60 {
				to := dirs[rng.IntN(len(dirs))]
				script := strings.NewReplacer("FILE", files[rng.IntN(len(files))], "OTHER", files[rng.IntN(len(files))],
					"NEW", fmt.Sprint(to, "/new", i), "DIR", to).Replace(programs[rng.IntN(len(programs))])
				p := append(people, administrator, administrator)[rng.IntN(len(people)+2)]
				out, err := p.try(t, dir, script)
				_, twinErr := p.try(t, twin, script)
				if len(flags) > 0 {
					_, err := c.Nodes[0].Command("sync", dir)
					must(t, err)
				}
				what := fmt.Sprintf("%s: %s: %s%v", p, script, out, err)
				if (err == nil) != (twinErr == nil) {
					t.Fatalf("%s; in the directory: %v", what, twinErr)
				}
				if err == nil {
					succeeded++
				}
				got, _ := ownersBelow(t, origin)
				want, names := ownersBelow(t, twin)
				wantSameLines(t, what, got, want)
				if i%6 == 5 {
					wantSameLines(t, what, visibleTo(t, origin, names), visibleTo(t, twin, names))
				}
			}
			if succeeded < 5 {
				t.Errorf("only %d programs succeeded", succeeded)
			}
		})
	}
}

func TestCopiesOfADirectoryOriginStayPrivate(t *testing.T) {
	shared := reachableDir(t)
	c := start(t, cluster.Options{Nodes: 1, Flags: []string{"--origin-dir", shared}})
	administrator.run(t, shared, `mkdir -m 700 closed; for f in public key team closed/f; do echo 1 >$f; done
		chmod 600 key; chmod 640 team; chown -R 1001:2001 *`)
	const modes = `find * -printf '%p %m\n' | sort`
	want := administrator.run(t, shared, modes)
	for _, flags := range [][]string{{}, {"--file-mode=0666"}, {"--writable", "--file-mode=0666", "--dir-mode=0777"}} {
		dir := mountOn(t, c.Nodes[0], "file://"+shared, append(flags, "--allow-other")...)
		copied := reachableDir(t)
		must(t, os.Chown(copied, 1001, 1001))
		people[0].run(t, dir, "cp -r * "+copied)
		wantSameLines(t, fmt.Sprint(flags), administrator.run(t, copied, modes), want)
	}
	copied := t.TempDir()
	_, err := c.Nodes[0].Run("get", "file://"+shared, copied)
	must(t, err)
	wantSameLines(t, "get", administrator.run(t, copied, modes), want)
	_, err = c.Nodes[0].Run("get", "file://"+shared+"/key", copied+"/one")
	must(t, err)
	_, err = c.Nodes[0].Run("get", "file://"+shared+"/closed", copied+"/two")
	must(t, err)
	administrator.run(t, shared, "mkdir links; ln -s ../closed/f ../public links")
	_, err = c.Nodes[0].Run("get", "file://"+shared+"/links", copied+"/three")
	must(t, err)
	got := administrator.run(t, copied, "stat -c %a one/key two three/f three/public")
	wantSameLines(t, "get", got, "600\n700\n600\n644\n")
}

func TestRealLinksOfADirectoryOrigin(t *testing.T) {
	shared := reachableDir(t)
	outside := t.TempDir()
	c := start(t, cluster.Options{Nodes: 2, Flags: []string{"--origin-dir", shared}})
	for name, flags := range map[string][]string{"ro": {}, "bucket": {"--writable"}, "peer": {"--writable", peerDurability}} {
		t.Run(name, func(t *testing.T) {
			origin := shared + "/" + name
			must(t, os.Mkdir(origin, 0o755))
			administrator.run(t, origin, `mkdir samples sub classes; for i in $(seq 20); do echo $i >samples/$i; done
				echo 5 >step-5.pt; ln -s step-5.pt best.pt; ln -s best.pt chain; ln -s samples again; ln -s ../samples/1 sub/up
				ln -s $PWD/step-5.pt absolute; echo blob >../blob; ln -s ../blob shared; echo 1 >hard; ln hard hard2
				echo secret >`+outside+`/f; ln -s `+outside+` classes/cat`)
			dir := mountOn(t, c.Nodes[1], "file://"+origin, flags...)
			const look = `find again samples sub *.pt chain absolute -printf '%p %y\n' | sort
				readlink best.pt chain again sub/up; cat best.pt chain absolute again/2 sub/up shared`
			wantSameLines(t, "the tree", administrator.run(t, dir, look), administrator.run(t, origin, look))
			administrator.run(t, dir, `if ls classes/cat || cat classes/cat/f; then exit 1; fi`)
			administrator.run(t, dir, `test -d classes/cat; test "$(find classes -maxdepth 1 -type d | wc -l)" = 2`)
			if len(flags) == 0 {
				return
			}
			administrator.run(t, dir, `echo 6 >>best.pt; for f in shared hard; do if echo 2 >>$f; then exit 1; fi; done
				rm again; mv chain chain2; ln -sfn samples/3 absolute; test "$(cat chain2 absolute | xargs)" = "5 6 3"`)
			_, err := c.Nodes[1].Command("sync", dir)
			must(t, err)
			got := administrator.run(t, origin, `test ! -e again; readlink best.pt shared; cat step-5.pt hard2 samples/1; stat -c %h hard`)
			wantSameLines(t, "the origin", got, "step-5.pt\n../blob\n5\n6\n1\n1\n2\n")
		})
	}
}
