package e2e_test

import (
	"os"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
)

// modeFixture makes a tree of the first of people.
const modeFixture = `mkdir open closed frozen src src/frozen
	for f in open/f closed/f public frozen.txt src/frozen/f; do echo 1 >$f; done
	chmod 744 closed; chmod 444 frozen.txt src/frozen/f; chmod 555 frozen src/frozen; mkdir -m 777 scratch
	chown -R 1001:1001 .`

// A modeStep is a script and the user who runs it.
type modeStep struct {
	by     person
	script string
}

// compareSteps runs each step in a writable mount of modeFixture, and in a twin directory. The results, owners and
// modes must agree.
func compareSteps(t *testing.T, flags []string, steps []modeStep) {
	const modes = `find . -ignore_readdir_race -name '.shardwell*' -prune -o -printf '%p %U:%G %m\n' | sort`
	shared := reachableDir(t)
	c := start(t, cluster.Options{Nodes: 2, Flags: []string{"--origin-dir", shared}})
	for _, durability := range []string{"bucket", "peer"} {
		t.Run(durability, func(t *testing.T) {
			origin := shared + "/" + durability
			twin := origin + "-twin"
			for _, dir := range []string{origin, twin} {
				must(t, os.Mkdir(dir, 0o755))
				administrator.run(t, dir, modeFixture)
			}
			common := []string{"--writable", "--allow-other", "--durability", durability}
			dir := mountOn(t, c.Nodes[0], "file://"+origin, append(common, flags...)...)
			for _, step := range steps {
				out, err := step.by.try(t, dir, step.script)
				_, twinErr := step.by.try(t, twin, step.script)
				if (err == nil) != (twinErr == nil) {
					t.Fatalf("%s: %s%v; in the directory: %v", step.script, out, err, twinErr)
				}
				_, err = c.Nodes[0].Command("sync", dir)
				must(t, err)
				wantSameLines(t, step.script, administrator.run(t, origin, modes), administrator.run(t, twin, modes))
			}
		})
	}
}

func TestEveryChmodReachesTheDirectory(t *testing.T) {
	owner := people[0]
	compareSteps(t, nil, []modeStep{
		{owner, "chmod go-x open"},
		{people[3], "cat open/f"},
		{owner, "chmod go+x open closed"},
		{people[3], "cat open/f closed/f"},
		{owner, "echo 2 >>frozen.txt"},
		{owner, "chmod u+w frozen.txt; echo 2 >>frozen.txt"},
		{owner, "chmod u+w frozen; echo 1 >frozen/new"},
		{owner, "rsync -a src/ synced; cp -a src copied; mkdir tar; tar c src | tar x -C tar"},
		{owner, "echo 1 >tool; chmod +x tool; test -x tool"},
		{owner, "chmod 666 public; chmod o-w public"},
		{people[3], "echo 2 >>public"},
		{owner, "mkdir team; chmod 3775 team"},
		{owner, "mkdir -m 744 listable"},
		{owner, "rm -r open; mkdir open; chmod 744 open"},
		{people[3], "chmod 644 public"},
		{administrator, "mkdir unpacked; tar c src closed | tar x -C unpacked"},
		{administrator, `away=$(mktemp -d); cp -a src closed $away; mv $away moved`},
	})
}

// The kernel takes the user of --uid for the owner of every public file, and a file's creator for its lasting owner.
func TestOnlyTheRealOwnerChangesAMode(t *testing.T) {
	other := people[3]
	compareSteps(t, []string{"--uid=1004", "--gid=1004", "--file-mode=0666", "--dir-mode=0777"}, []modeStep{
		{other, "chmod 744 closed"},
		{other, "chmod 755 closed"},
		{other, "chmod 744 open"},
		{other, "chmod 600 public"},
		{other, "chmod 644 public"},
		{other, "chmod +x public"},
		{other, "cat closed/f"},
		{other, "cd scratch; echo 1 >own; chmod 600 own; chmod 644 own"},
		{other, "mkdir scratch/given"},
		{administrator, "chown 1001 scratch/given"},
		{other, "chmod 700 scratch/given"},
		{other, "chmod 700 ."},
		{administrator, "chmod 700 ."},
		{administrator, "chmod 755 ."},
	})
}

func TestChmodReachesTheDirectoryUnderOtherModes(t *testing.T) {
	owner := people[0]
	compareSteps(t, []string{"--uid=1001", "--gid=1001"}, []modeStep{
		{owner, "chmod go-x open"},
		{people[3], "cat open/f"},
		{owner, "chmod go+x open closed"},
		{people[3], "cat open/f closed/f"},
		{owner, "chmod +x public"},
		{owner, "mkdir -m 744 listable"},
	})
}

func TestChmodOfTheOriginDirectoryItself(t *testing.T) {
	for _, flags := range [][]string{{}, {peerDurability}, {"--dir-mode=0777"}} {
		t.Run(strings.Join(flags, " "), func(t *testing.T) {
			shared := reachableDir(t)
			c := start(t, cluster.Options{Nodes: 1, Flags: []string{"--origin-dir", shared}})
			dir := mountOn(t, c.Nodes[0], "file://"+shared, append(flags, "--writable")...)
			got := administrator.run(t, dir, "for mode in 700 755; do chmod $mode .; stat -c %a "+shared+"; done")
			wantSameLines(t, "the modes", got, "700\n755\n")
		})
	}
}

// A directory that others may list but not search protects its files, so its copy must too.
func TestCopyOfAnUnsearchableDirectoryIsUnsearchable(t *testing.T) {
	shared := reachableDir(t)
	c := start(t, cluster.Options{Nodes: 1, Flags: []string{"--origin-dir", shared}})
	administrator.run(t, shared, modeFixture)
	for _, flags := range []string{"", "--dir-mode=0777", "--writable", "--writable --dir-mode=0777"} {
		dir := mountOn(t, c.Nodes[0], "file://"+shared, strings.Fields(flags)...)
		got := administrator.run(t, t.TempDir(), "cp -r "+dir+"/closed .; stat -c %a closed")
		wantSameLines(t, "mount "+flags, got, "744\n")
	}
	copied := t.TempDir()
	_, err := c.Nodes[0].Run("get", "file://"+shared, copied)
	must(t, err)
	wantSameLines(t, "get", administrator.run(t, copied, "stat -c %a closed closed/f"), "744\n644\n")
}
