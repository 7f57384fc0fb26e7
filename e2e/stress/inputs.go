package stress

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// hugeCommandLine declares argv[1] bytes of untouched memory to be its command line, with PR_SET_MM_MAP of
// prctl(2). It then reads argv[2] and writes argv[3].
const hugeCommandLine = `
import ctypes, mmap, struct, sys
size = int(sys.argv[1])
memory = mmap.mmap(-1, size, mmap.MAP_PRIVATE)
start = ctypes.addressof(ctypes.c_char.from_buffer(memory))
libc = ctypes.CDLL(None, use_errno=True)
libc.sbrk.restype = ctypes.c_void_p
stat = [0, 0, 0, 0] + [int(n) for n in open("/proc/self/stat").read().rsplit(")")[-1].split()[1:]]
layout = struct.pack("12QIi", stat[26], stat[27], stat[45], stat[46], stat[47], libc.sbrk(0), stat[28],
                     start, start + size, stat[50], stat[51], 0, 0, -1)
if libc.prctl(35, 14, layout, len(layout), 0):
    sys.exit("prctl: errno %d" % ctypes.get_errno())
open(sys.argv[2], "rb").read(1)
open(sys.argv[3], "wb").close()
`

// commandLine opens files from a process whose command line is larger than the node's memory.
func (a *attacker) commandLine(context.Context) error {
	a.addRandom("file", 8<<20)
	dir, err := a.publish(a.prefix(), map[string]string{"writable": "true"})
	if err != nil {
		return err
	}
	saved := filepath.Join(dir, "saved")
	size := fmt.Sprint(a.between(2, 4) * memoryBytes)
	cmd := exec.Command("python3", "-c", hugeCommandLine, size, filepath.Join(a.homeDir(), "file"), saved)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return os.Remove(saved)
}

// mountTable makes a line of the mount table up to 1 MiB long. Like a Pod with a subPath, it moves the source
// of a bind mount into deep directories.
func (a *attacker) mountTable(context.Context) (err error) {
	dir, err := os.MkdirTemp(a.run.cluster.Cage.Dir, "pod")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	top := filepath.Join(dir, "source")
	target := filepath.Join(dir, "target")
	if err := errors.Join(os.Mkdir(top, 0o755), os.Mkdir(target, 0o755)); err != nil {
		return err
	}
	if err := unix.Mount(top, target, "", unix.MS_BIND, ""); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unix.Unmount(target, unix.MNT_DETACH)) }()
	name := strings.Repeat(" ", 255)
	for i := range a.between(70, 1000) {
		parent := filepath.Join(dir, fmt.Sprint(i))
		if err := errors.Join(os.Mkdir(parent, 0o755), os.Rename(top, filepath.Join(parent, name))); err != nil {
			return err
		}
		top = parent
	}
	time.Sleep(holdTime)
	return nil
}

// Parts of the names for which hostileOrigin misbehaves.
const (
	failingName   = "failing"
	bombName      = "bomb"
	refusedName   = "refused"   // cannot be stored
	throttledName = "throttled" // cannot be read until the Unix millisecond that follows
	encryptedName = "encrypted" // has a KMS key that only the ordinary tenant may use
)

// hostileOrigin returns a handler that fails the requests with the access key failingName, as if their token
// service were down. It answers listings of the buckets "bomb-KIB" with that many KiB of empty entries.
func hostileOrigin(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, size, isBomb := strings.Cut(r.URL.Path, "/"+bombName+"-")
		var throttledUntil int64
		_, _ = fmt.Sscanf(filepath.Base(r.URL.Path), throttledName+"%d", &throttledUntil) // fails for other names
		mayRead := true
		if strings.Contains(r.URL.Path, encryptedName) {
			w.Header().Set("X-Amz-Server-Side-Encryption", "aws:kms")
			mayRead = strings.Contains(r.Header.Get("Authorization")+r.URL.RawQuery, "=ordinary")
		}
		isGet := r.Method == http.MethodGet
		switch {
		case isGet && time.Now().UnixMilli() < throttledUntil:
			http.Error(w, "<Error><Code>SlowDown</Code></Error>", http.StatusServiceUnavailable)
		case isGet && !mayRead, r.Method == http.MethodPut && strings.Contains(r.URL.Path, refusedName):
			http.Error(w, "<Error><Code>AccessDenied</Code></Error>", http.StatusForbidden)
		case strings.Contains(r.Header.Get("Authorization"), failingName):
			w.WriteHeader(http.StatusInternalServerError)
		case isBomb && strings.HasPrefix(r.URL.Path, "/storage/"):
			writeBomb(w, size, `{"kind":"storage#objects","items":[`, "{},", "{}]}")
		case isBomb:
			writeBomb(w, size, "<ListBucketResult>", "<Contents/>", "</ListBucketResult>")
		default:
			next.ServeHTTP(w, r)
		}
	})
}

func writeBomb(w io.Writer, size, head, unit, tail string) {
	var kib int
	_, _ = fmt.Sscanf(size, "%d", &kib) // the attack chose it
	piece := strings.Repeat(unit, 1023/len(unit))
	_, err := io.WriteString(w, head)
	for ; kib > 0 && err == nil; kib-- {
		_, err = io.WriteString(w, piece)
	}
	_, _ = io.WriteString(w, tail) // the node may have hung up
}

func secretWith(token string) map[string]string {
	return map[string]string{
		"AWS_ACCESS_KEY_ID":     token,
		"AWS_SECRET_ACCESS_KEY": "secret",
		"key.json":              fmt.Sprintf(`{"type":"access_token","access_token":%q}`, token),
	}
}

// credentials publishes more volumes of the shared bucket than the node has origin slots. Their keys
// fail transiently, or have a line break and cannot be sent.
func (a *attacker) credentials(ctx context.Context) error {
	const volumes = 150
	return each(ctx, volumes, volumes, func(i int) error {
		token := fmt.Sprint(failingName, a.namespace, i)
		attributes := map[string]string{"uri": "s3://" + bucket + "/" + a.key(a.prefix())}
		if i%5 == 0 {
			token = "a\n" + token
			attributes["uri"] = "gs://" + bucket + "/"
			attributes["endpoint"] = a.run.tenantOrigin.Endpoint()
		}
		_, err := a.publishWith(ctx, attributes, secretWith(token))
		return err
	})
}

// listings publishes volumes at the tenant's own endpoint, whose listings of 32 KiB to 16 MiB decode into
// far more.
func (a *attacker) listings(ctx context.Context) error {
	volumes := a.between(20, 40)
	return each(ctx, volumes, volumes, func(i int) error {
		scheme := []string{"s3", "gs"}[i%2]
		attributes := map[string]string{
			"uri":      fmt.Sprintf("%s://%s-%d/%d/%d", scheme, bombName, 32<<(i/2%10), a.round, i),
			"endpoint": a.run.tenantOrigin.Endpoint(),
		}
		_, err := a.publishWith(ctx, attributes, secretWith(a.namespace))
		return err
	})
}
