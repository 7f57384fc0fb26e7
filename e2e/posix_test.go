package e2e_test

import (
	"encoding/json"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
)

// posixCalls are Python expressions that must have the same result on a mount as on a local disk. Each
// runs in a directory with the files f and d/x and the empty directory e; see py/posix_calls.py.
var posixCalls = []string{
	`open("missing", O_RDONLY)`, `open("missing/f", O_CREAT)`, `open("f/x", O_CREAT)`, `open("f", O_CREAT|O_EXCL)`,
	`open("d", O_WRONLY)`, `open("d", O_CREAT)`, `open("f", O_DIRECTORY)`, `open("new/", O_CREAT)`,
	`open("n"*255, O_CREAT)`, `open("n"*256, O_CREAT)`, `open("f", O_RDONLY|O_TRUNC)`, `open("f", O_WRONLY|O_TRUNC)`,
	`[fstat(open(str(m), O_CREAT|O_WRONLY, m)).st_mode for m in (0, 0o400, 0o600, 0o755, 0o777)]`,
	`umask(0o077), close(open("new", O_CREAT|O_WRONLY, 0o666)), stat("new").st_mode`,
	`write(open("new", O_CREAT|O_WRONLY, 0o400), b"read-only")`,
	`read(open("f", O_WRONLY), 1)`, `write(open("f", O_RDONLY), b"x")`, `read(open("d", O_RDONLY), 1)`,
	`pwrite(open("f", O_WRONLY), b"hole", 100000)`, `pwrite(open("f", O_WRONLY|O_APPEND), b"end", 0)`,
	`[write(fd, b"x") for fd in [open("f", O_WRONLY|O_APPEND), open("f", O_WRONLY|O_APPEND)] * 2]`,
	`(fd := open("f", O_RDWR)), write(fd, b"new"), read(open("f", O_RDONLY), 9), lseek(fd, 0, SEEK_END)`,
	`sendfile(open("new", O_CREAT|O_WRONLY), open("f", O_RDONLY), 0, 4)`,
	`copy_file_range(open("f", O_RDONLY), open("new", O_CREAT|O_WRONLY), 4)`,
	`mmap.mmap(open("f", O_RDONLY), 4, prot=mmap.PROT_READ)[:]`,
	`mmap.mmap(open("f", O_RDWR), 4, mmap.MAP_PRIVATE)[:]`,
	`fsync(open("f", O_RDONLY))`, `fdatasync(open("f", O_WRONLY))`, `fsync(open("d", O_RDONLY))`,
	`truncate("f", 2)`, `truncate("f", 0)`, `truncate("f", 5000)`, `truncate("f", -1)`, `truncate("d", 0)`,
	`truncate("missing", 0)`, `ftruncate(open("f", O_RDONLY), 0)`, `ftruncate(open("f", O_WRONLY), 9)`,
	`unlink("f")`, `unlink("d/x")`, `unlink("d")`, `unlink("missing")`, `unlink("f/")`,
	`(fd := open("f", O_RDWR)), write(fd, b"n"), unlink("f"), fstat(fd).st_nlink, pread(fd, 9, 0)`,
	`mkdir("new")`, `mkdir("new/")`, `mkdir("d")`, `mkdir("f")`, `mkdir("missing/d")`, `mkdir("f/d")`,
	`mkdir("n"*256)`, `mkdir("new", 0o700), stat("new").st_mode`,
	`rmdir("e")`, `rmdir("d")`, `rmdir("f")`, `rmdir("missing")`, `rmdir("e/.")`,
	`open("e/new", O_CREAT|O_WRONLY), rmdir("e")`,
	`rename("f", "new")`, `rename("f", "d/x")`, `rename("f", "f")`, `rename("f", "e")`, `rename("f", "missing/f")`,
	`rename("missing", "f")`, `rename("d", "new")`, `rename("d", "e")`, `rename("e", "d")`, `rename("d", "f")`,
	`rename("d", "d/sub")`, `rename("d", "e/d")`, `rename("d/.", "new")`, `rename2("f", "d/x", NOREPLACE)`,
	`rename2("f", "new", NOREPLACE)`, `stat("f").st_ino == (rename("f", "g") or stat("g").st_ino)`,
	`(fd := open("d/x", O_WRONLY)), rename("d", "new"), write(fd, b"moved")`,
	`chmod("f", 0o640), stat("f").st_mode`, `chmod("missing", 0)`, `chown("f", -1, -1)`,
	`utime("f", (1, 2)), stat("f").st_mtime`, `utime("d", (1, 2)), stat("d").st_mtime`,
	`access("f", R_OK|W_OK), access("f", X_OK)`, `readlink("f")`, `listdir("f")`,
	`symlink("f", "l"), readlink("l"), lstat("l").st_mode, lstat("l").st_size, stat("l").st_size`,
	`symlink("x", "f")`, `symlink("x", "d")`, `symlink("x", "missing/l")`, `symlink("", "l")`, `symlink("x", "l/")`,
	`symlink("../f", "d/l"), write(open("d/l", O_WRONLY|O_APPEND), b"more")`, `symlink("l", "l"), stat("l")`,
	`symlink("new", "l"), open("l", O_CREAT|O_WRONLY)`, `symlink("new", "l"), open("l", O_CREAT|O_EXCL)`,
	`symlink("f", "l"), open("l", O_NOFOLLOW)`, `symlink("f", "l"), truncate("l", 1)`, `symlink("f", "l"), unlink("l")`,
	`symlink("d", "l"), rmdir("l")`, `symlink("d", "l"), rename("e", "l")`, `symlink("d", "l"), rename("l", "e")`,
	`symlink("d/x", "l"), rename("l", "f"), readlink("f")`, `symlink("d/x", "l"), rename("f", "l"), lstat("l").st_mode`,
	`symlink("x", "d/l"), rename("d", "new"), readlink("new/l")`, `symlink("x", "e/l"), rmdir("e")`,
	`symlink("d", "l"), sorted((e.name, e.is_symlink(), e.is_dir()) for e in scandir())`,
	`symlink("f", "l"), utime("l", (1, 2), follow_symlinks=False), lchown("l", 0, 0), lstat("l").st_mtime`,
	`fcntl.flock(open("f", O_RDONLY), fcntl.LOCK_EX), fcntl.flock(open("f", O_RDWR), fcntl.LOCK_SH|fcntl.LOCK_NB)`,
	`fcntl.lockf(open("f", O_RDONLY), fcntl.LOCK_EX)`, `fcntl.lockf(open("f", O_RDWR), fcntl.LOCK_EX)`,
}

// posixDifferences are the calls with another result on a mount. Each has a row in docs/limitations.md.
var posixDifferences = []struct{ row, call, result string }{
	{"link", `link("f", "new")`, "EOPNOTSUPP"},
	{"symlink", `symlink("n"*1024, "new")`, "ENAMETOOLONG"},
	{"mknod, mkfifo", `mkfifo("new")`, "EOPNOTSUPP"},
	{"mknod, mkfifo", `mknod("new")`, "EOPNOTSUPP"},
	{"`O_TMPFILE`", `open(".", O_TMPFILE|O_WRONLY)`, "EOPNOTSUPP"},
	{"fallocate", `fallocate(open("f", O_WRONLY), 100)`, "EOPNOTSUPP"},
	{"Extended attributes", `setxattr("f", "user.a", b"")`, "EOPNOTSUPP"},
	{"`RENAME_EXCHANGE`", `rename2("f", "d/x", EXCHANGE)`, "EINVAL"},
	{"chown", `chown("f", 4711, 4711), stat("f").st_uid`, "(None, 0)"},
	{"A shared mapping", `mmap.mmap(open("f", O_RDWR), 4)[:]`, "ENODEV"},
	{"A name that is not UTF-8", `mkdir(b"\xff")`, "EINVAL"},
	{"A key of 1,024 bytes", `makedirs("/".join(["n"*250]*5))`, "ENAMETOOLONG"},
	{"Set-ID and sticky bits", `chmod("f", 0o7644), oct(stat("f").st_mode)`, "(None, '0o100644')"},
	{"Access and change times", `utime("f", (1, 2)), stat("f").st_atime`, "(None, 2.0)"},
	{"The link count of a directory", `stat("e").st_nlink`, "1"},
}

func TestPOSIXCalls(t *testing.T) {
	w := newWriteTest(t, start(t, cluster.Options{Nodes: 1}))
	calls := append([]string(nil), posixCalls...)
	for _, d := range posixDifferences {
		calls = append(calls, d.call)
	}
	type outcome struct{ Result, Files string }
	run := func(dir string) (outcomes []outcome) {
		out, err := command(t, 5*time.Minute, "python3", append([]string{"py/posix_calls.py", dir}, calls...)...)
		w.ok(err)
		w.ok(json.Unmarshal([]byte(out), &outcomes))
		return outcomes
	}
	want := run(t.TempDir())
	got := run(w.a)
	for i, call := range posixCalls {
		if got[i] != want[i] {
			t.Errorf("%s = %+v, want %+v", call, got[i], want[i])
		}
	}
	semantics, err := os.ReadFile("../docs/limitations.md")
	w.ok(err)
	for i, d := range posixDifferences {
		i += len(posixCalls)
		if got[i].Result != d.result {
			t.Errorf("%s = %s, want %s (on a disk: %s)", d.call, got[i].Result, d.result, want[i].Result)
		}
		if !strings.Contains(string(semantics), "| "+d.row) {
			t.Errorf("docs/limitations.md has no row for %s", d.row)
		}
	}
}
