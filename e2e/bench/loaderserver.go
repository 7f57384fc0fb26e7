package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// loaderTimeout limits the imports of the server and each job.
const loaderTimeout = 5 * time.Minute

// A loaderServer is a running e2e/loaders/server.py, which documents the protocol.
type loaderServer struct {
	cmd    *exec.Cmd
	exited chan struct{}
	dir    string // holds the socket and the log
	data   string // holds the generated datasets
}

// A loaderJob is the Job of e2e/loaders/job.py.
type loaderJob struct {
	Action   string `json:"action"`
	Reader   string `json:"reader"`
	MiB      int    `json:"mib"`
	Root     string `json:"root"`
	Endpoint string `json:"endpoint"`
	NetNS    string `json:"netns"`
	Rank     int    `json:"rank"`
	Ranks    int    `json:"ranks"`
	Options  any    `json:"options"`
}

// A loaderResult describes what one rank read.
type loaderResult struct {
	Seconds float64
	Digest  uint64
	Bytes   int64
	Imports []string // modules that were imported in the timed part
}

// withLoaderServer calls f with a server that has imported the given readers.
func withLoaderServer(readers []string, f func(*loaderServer) error) error {
	tools, err := cluster.Prepare()
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "loaders")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	log, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		return err
	}
	defer log.Close()
	cache := filepath.Join(tools.Root, ".cache")
	s := &loaderServer{exited: make(chan struct{}), dir: dir, data: filepath.Join(cache, "loaders")}
	args := append([]string{filepath.Join(tools.Root, "e2e/loaders/server.py"), s.socket()}, readers...)
	s.cmd = exec.Command(filepath.Join(cache, "baselines/venv/bin/python"), args...)
	s.cmd.Env = append(os.Environ(), anonymousAWS...)
	s.cmd.Env = append(s.cmd.Env, "HF_HUB_OFFLINE=1", "GPT2_DIR="+filepath.Join(cache, "frameworks/gpt2"))
	s.cmd.Env = append(s.cmd.Env, "PYTHONPATH="+filepath.Join(tools.Root, "deploy/python"))
	s.cmd.Stdout = log
	s.cmd.Stderr = log
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // the end of this thread would kill the server
		defer close(s.exited)
		started <- s.cmd.Start()
		_ = s.cmd.Wait()
	}()
	if err := <-started; err != nil {
		return fmt.Errorf("%w: run e2e/frameworks/setup and e2e/baselines/setup", err)
	}
	defer func() {
		_ = s.cmd.Process.Kill()
		<-s.exited
	}()
	if err := s.awaitImports(); err != nil {
		return err
	}
	return f(s)
}

// anonymousAWS configures S3 clients for an [origin.Memory], which checks no signatures.
var anonymousAWS = []string{
	"AWS_ACCESS_KEY_ID=any", "AWS_SECRET_ACCESS_KEY=any", "AWS_REGION=" + origin.Region,
	"AWS_DEFAULT_REGION=" + origin.Region, "AWS_EC2_METADATA_DISABLED=true",
}

func (s *loaderServer) socket() string { return filepath.Join(s.dir, "socket") }

// logTail returns the end of the output of the server and its children.
func (s *loaderServer) logTail() string {
	log, _ := os.ReadFile(filepath.Join(s.dir, "log"))
	return string(log[max(0, len(log)-3000):])
}

// awaitImports waits for the server's socket.
func (s *loaderServer) awaitImports() error {
	for deadline := time.Now().Add(loaderTimeout); ; {
		_, err := os.Stat(s.socket())
		if err == nil || time.Now().After(deadline) {
			return err
		}
		select {
		case <-s.exited:
			return fmt.Errorf("the loader server ended:\n%s", s.logTail())
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// call runs a job and decodes its result. The error matches [os.ErrDeadlineExceeded] after limit.
func (s *loaderServer) call(job loaderJob, limit time.Duration, result any) error {
	conn, err := net.Dial("unix", s.socket())
	if err != nil {
		return err
	}
	defer conn.Close()
	replies := json.NewDecoder(conn)
	var group int
	if err := replies.Decode(&group); err != nil {
		return fmt.Errorf("fork: %w", err)
	}
	defer func() { _ = syscall.Kill(-group, syscall.SIGKILL) }()
	if err := errors.Join(conn.SetDeadline(time.Now().Add(limit)), json.NewEncoder(conn).Encode(job)); err != nil {
		return err
	}
	if err := replies.Decode(result); err != nil {
		return fmt.Errorf("%s.%s: %w\n%s", job.Reader, job.Action, err, s.logTail())
	}
	return nil
}

// A loaderData is the dataset of one reader, served under the prefix loaderPrefix.
type loaderData struct {
	Dir string // the local files

	store *origin.Memory
	files int
}

const loaderPrefix = "data"

// dataset generates a reader's dataset, unless it is cached, and loads it.
func (s *loaderServer) dataset(reader string, mib int) (loaderData, error) {
	d := loaderData{store: origin.NewMemory()}
	job := loaderJob{Action: "generate", Reader: reader, MiB: mib, Root: s.data}
	if err := s.call(job, loaderTimeout, &d); err != nil {
		return d, err
	}
	err := fs.WalkDir(os.DirFS(d.Dir), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		m, err := mapFile(filepath.Join(d.Dir, name))
		if err != nil {
			return err
		}
		d.files++
		d.store.PutReader(loaderPrefix+"/"+name, m, int64(len(m.data)), fmt.Sprintf("%032x", d.files))
		return nil
	})
	return d, err
}

// A mappedFile is unmapped by the garbage collector, because responses can outlive their origin.
type mappedFile struct{ data []byte }

// mapFile maps a file and reads it into memory, so that the origin does not wait for the disk.
func mapFile(path string) (*mappedFile, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	m := new(mappedFile)
	info, err := f.Stat()
	if err != nil || info.Size() == 0 {
		return m, err
	}
	const flags = syscall.MAP_SHARED | syscall.MAP_POPULATE
	m.data, err = syscall.Mmap(int(f.Fd()), 0, int(info.Size()), syscall.PROT_READ, flags)
	if err != nil {
		return nil, fmt.Errorf("map %s: %w", path, err)
	}
	runtime.AddCleanup(m, func(data []byte) { _ = syscall.Munmap(data) }, m.data)
	return m, nil
}

// compare reads the file at path like [readFile], and fails unless it has the same bytes.
func (m *mappedFile) compare(path string) error {
	defer runtime.KeepAlive(m)
	return scanFile(path, int64(len(m.data)), func(off int64, p []byte) bool { return bytes.HasPrefix(m.data[off:], p) })
}

func (m *mappedFile) ReadAt(p []byte, off int64) (int, error) {
	defer runtime.KeepAlive(m)
	return bytes.NewReader(m.data).ReadAt(p, off)
}
