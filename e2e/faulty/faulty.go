// Package faulty simulates a failing disk. It runs a loopback FUSE file system in a separate
// process and makes every k-th operation fail or hang.
package faulty

import (
	"fmt"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/e2e/cage"
)

// command is the first argument of the child process. The child polls a control file for its mode:
// "eio 7" fails every seventh operation.
const command = "faulty-disk"

// Main serves the file system and exits if [Start] launched this process. Otherwise it returns.
func Main() {
	if len(os.Args) != 5 || os.Args[1] != command {
		return
	}
	if err := serve(os.Args[2], os.Args[3], os.Args[4]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// Failure modes for [Disk.Set].
const (
	None   = "none"
	EIO    = "eio"
	ENOSPC = "enospc"
	EDQUOT = "edquot"
	Hang   = "hang"
	// EROFS fails every change, and nothing else.
	EROFS = "erofs"
	// Slow fails nothing, and limits reads and writes together. The argument of Set is their bytes per second.
	Slow = "slow"
)

// mapped names a file that the product maps writable, which rules out direct I/O.
const mapped = "names.log"

// poll is the interval at which the child reads the control file.
const poll = 20 * time.Millisecond

// startWait is the timeout for mounting.
const startWait = 30 * time.Second

// failing injects faults into a loopback file system.
type failing struct {
	fuse.RawFileSystem
	mu          sync.Mutex
	mode        string
	every       int64
	modeChanged chan struct{} // closed when the mode changes
	busy        sync.Mutex    // held during a slow transfer
	calls       atomic.Int64
	injected    atomic.Int64
}

// set changes the failure mode and releases blocked operations.
func (f *failing) set(mode string, every int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if mode != f.mode || every != f.every {
		f.mode, f.every = mode, every
		close(f.modeChanged)
		f.modeChanged = make(chan struct{})
	}
}

// throttle waits for the time that n bytes take in Slow mode.
func (f *failing) throttle(n int) {
	f.mu.Lock()
	mode, rate := f.mode, f.every
	f.mu.Unlock()
	if mode == Slow {
		f.busy.Lock()
		defer f.busy.Unlock()
		time.Sleep(time.Duration(n) * time.Second / time.Duration(rate))
	}
}

// fault returns the status to inject into the current operation. In Hang mode it blocks.
func (f *failing) fault() fuse.Status {
	f.mu.Lock()
	mode, every, modeChanged := f.mode, f.every, f.modeChanged
	f.mu.Unlock()
	passes := mode == None || mode == Slow || mode == EROFS
	if passes || every < 1 || f.calls.Add(1)%every != 0 {
		return fuse.OK
	}
	f.injected.Add(1)
	switch mode {
	case EIO:
		return fuse.EIO
	case ENOSPC:
		return fuse.Status(syscall.ENOSPC)
	case EDQUOT:
		return fuse.Status(syscall.EDQUOT)
	}
	<-modeChanged
	return fuse.OK
}

// writeFault is like fault for an operation that changes the file system.
func (f *failing) writeFault() fuse.Status {
	f.mu.Lock()
	mode := f.mode
	f.mu.Unlock()
	if mode == EROFS {
		return fuse.EROFS
	}
	return f.fault()
}

func (f *failing) Lookup(c <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	if s := f.fault(); s != fuse.OK {
		return s
	}
	return f.RawFileSystem.Lookup(c, h, name, out)
}

func (f *failing) GetAttr(c <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	if s := f.fault(); s != fuse.OK {
		return s
	}
	return f.RawFileSystem.GetAttr(c, in, out)
}

func (f *failing) SetAttr(c <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	if s := f.writeFault(); s != fuse.OK {
		return s
	}
	return f.RawFileSystem.SetAttr(c, in, out)
}

func (f *failing) Mkdir(c <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	if s := f.writeFault(); s != fuse.OK {
		return s
	}
	return f.RawFileSystem.Mkdir(c, in, name, out)
}

func (f *failing) Unlink(c <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	if s := f.writeFault(); s != fuse.OK {
		return s
	}
	return f.RawFileSystem.Unlink(c, h, name)
}

func (f *failing) Rename(c <-chan struct{}, in *fuse.RenameIn, from, to string) fuse.Status {
	if s := f.writeFault(); s != fuse.OK {
		return s
	}
	return f.RawFileSystem.Rename(c, in, from, to)
}

func (f *failing) Create(c <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	if s := f.writeFault(); s != fuse.OK {
		return s
	}
	s := f.RawFileSystem.Create(c, in, name, out)
	if name != mapped {
		out.OpenFlags |= fuse.FOPEN_DIRECT_IO // bypass the page cache
	}
	return s
}

func (f *failing) Open(c <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	if s := f.fault(); s != fuse.OK {
		return s
	}
	s := f.RawFileSystem.Open(c, in, out)
	out.OpenFlags |= fuse.FOPEN_DIRECT_IO
	return s
}

func (f *failing) Read(c <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	if s := f.fault(); s != fuse.OK {
		return nil, s
	}
	f.throttle(int(in.Size))
	return f.RawFileSystem.Read(c, in, buf)
}

// Writev makes the server call Write. The embedded method would bypass the faults.
func (f *failing) Writev(<-chan struct{}, *fuse.WriteIn, [][]byte) (uint32, fuse.Status) {
	return 0, fuse.ENOSYS
}

func (f *failing) Write(c <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	if s := f.writeFault(); s != fuse.OK {
		return 0, s
	}
	f.throttle(len(data))
	return f.RawFileSystem.Write(c, in, data)
}

func (f *failing) Fallocate(c <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	if s := f.writeFault(); s != fuse.OK {
		return s
	}
	return f.RawFileSystem.Fallocate(c, in)
}

func (f *failing) Rmdir(c <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	if s := f.writeFault(); s != fuse.OK {
		return s
	}
	return f.RawFileSystem.Rmdir(c, h, name)
}

func (f *failing) OpenDir(c <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	if s := f.fault(); s != fuse.OK {
		return s
	}
	return f.RawFileSystem.OpenDir(c, in, out)
}

func (f *failing) ReadDir(c <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	if s := f.fault(); s != fuse.OK {
		return s
	}
	return f.RawFileSystem.ReadDir(c, in, out)
}

func (f *failing) ReadDirPlus(c <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	if s := f.fault(); s != fuse.OK {
		return s
	}
	return f.RawFileSystem.ReadDirPlus(c, in, out)
}

func (f *failing) Flush(c <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	if s := f.fault(); s != fuse.OK {
		return s
	}
	return f.RawFileSystem.Flush(c, in)
}

func (f *failing) StatFs(c <-chan struct{}, h *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	if s := f.fault(); s != fuse.OK {
		return s
	}
	return f.RawFileSystem.StatFs(c, h, out)
}

// serve mounts root on dir until SIGTERM. It reads the failure mode from controlFile and writes its
// counters to controlFile+".count".
func serve(root, dir, controlFile string) error {
	node, err := fs.NewLoopbackRoot(root)
	if err != nil {
		return err
	}
	f := &failing{RawFileSystem: fs.NewNodeFS(node, &fs.Options{}), mode: None, modeChanged: make(chan struct{})}
	server, err := fuse.NewServer(f, dir, &fuse.MountOptions{DirectMountStrict: true, FsName: "faulty", DisableXAttrs: true})
	if err != nil {
		return fmt.Errorf("faulty disk: %w", err)
	}
	go server.Serve()
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM, syscall.SIGINT)
	tick := time.NewTicker(poll)
	defer tick.Stop()
	for {
		select {
		case <-stop:
			f.set(None, 0)
			return server.Unmount()
		case <-tick.C:
		}
		text, _ := os.ReadFile(controlFile)
		mode, every := None, int64(0)
		if n, _ := fmt.Sscan(string(text), &mode, &every); n == 2 {
			f.set(mode, every)
		}
		// Rename, so that the parent never reads a partial file.
		if os.WriteFile(controlFile+".count.tmp", fmt.Appendf(nil, "%d %d", f.calls.Load(), f.injected.Load()), 0o600) == nil {
			_ = os.Rename(controlFile+".count.tmp", controlFile+".count")
		}
	}
}

// A Disk is a running faulty file system.
type Disk struct {
	proc             *cage.Process
	dir, controlFile string
}

// Start mounts root on dir from a child process on h. The calling program must call [Main] first.
// controlFile is an unused path through which the child is controlled.
func Start(h *cage.Host, root, dir, controlFile string) (*Disk, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	d := &Disk{dir: dir, controlFile: controlFile}
	if err := d.Set(None, 0); err != nil {
		return nil, err
	}
	d.proc, err = h.Start(cage.Command{Name: "faulty", Args: []string{self, command, root, dir, controlFile}})
	if err != nil {
		return nil, err
	}
	for end := time.Now().Add(startWait); !cage.Mounted(dir); time.Sleep(poll) {
		if !d.proc.Running() || time.Now().After(end) {
			return d, fmt.Errorf("faulty disk is not mounted: %s", d.proc.Output())
		}
	}
	return d, nil
}

// Set makes one in every operations fail in the given mode. Changing the mode releases blocked
// operations.
func (d *Disk) Set(mode string, every int) error {
	temp := d.controlFile + ".tmp"
	if err := os.WriteFile(temp, fmt.Appendf(nil, "%s %d", mode, every), 0o600); err != nil {
		return err
	}
	if err := os.Rename(temp, d.controlFile); err != nil {
		return err
	}
	time.Sleep(2 * poll)
	return nil
}

// Counts returns the number of operations while a failure mode was set, and how many of them
// failed.
func (d *Disk) Counts() (calls, failed int64) {
	time.Sleep(2 * poll)
	text, _ := os.ReadFile(d.controlFile + ".count")
	_, _ = fmt.Sscan(string(text), &calls, &failed)
	return calls, failed
}
