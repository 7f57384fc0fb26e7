//go:build combinations

package combinations

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/e2e/faulty"
	"github.com/shardwell/shardwell/e2e/origin"
)

const (
	faultTime      = 5 * time.Second // more than --disk-timeout, and less than --origin-timeout
	uploadInterval = 50 * time.Millisecond
	maxUploads     = 400 // so that a slow machine does not get more work
)

func (s *site) during(step func()) {
	var err error
	switch {
	case s.err != nil:
	case s.has("quiet"):
		step()
	case s.has("upload"):
		err = s.uploadDuring(step)
	default:
		err = s.faultDuring(step)
	}
	s.err = errors.Join(s.err, err)
}

func isArrival(r origin.Request) bool { return strings.HasPrefix(path.Base(r.Key), "9") }

func (s *site) uploadDuring(step func()) error {
	ctx, stop := context.WithCancel(s.t.Context())
	defer stop()
	var uploader errgroup.Group
	uploader.Go(func() error {
		ticks := time.Tick(uploadInterval)
		for i := 0; i < maxUploads && ctx.Err() == nil; i++ {
			if err := s.put(tasks[s.combination[task]].data.name(firstArrival+i), []byte("new")); err != nil {
				return err
			}
			<-ticks
		}
		return nil
	})
	step()
	stop()
	return uploader.Wait()
}

// faultDuring starts the fault when step first reaches the dataset at the origin, so that it hits work in progress on
// a machine of any speed. It returns when the fault is over.
func (s *site) faultDuring(step func()) error {
	var fault errgroup.Group
	strike := sync.OnceFunc(func() {
		end, err := s.beginFault()
		fault.Go(func() error { return errors.Join(err, end()) })
	})
	if s.has("s3") {
		s.Origin.SetFault(func(r origin.Request) *origin.Fault {
			if r.Op != origin.OpHead && r.Op != origin.OpList && strings.HasPrefix(r.Key, "set/work/") {
				strike()
			}
			return nil
		})
	} else {
		defer s.onAccess(s.files+"/set/work", strike).Close()
	}
	step()
	strike() // with peer durability, the step can end before its first upload
	return fault.Wait()
}

// onAccess calls f when dir is first listed or changed, or a file in its first subdirectory is read, unless the result
// is closed before.
func (s *site) onAccess(dir string, f func()) *os.File {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	must(s.t, err)
	for _, watched := range []string{dir, dir + "/class-00"} {
		_, err = unix.InotifyAddWatch(fd, watched, unix.IN_ACCESS|unix.IN_CREATE)
		must(s.t, err)
	}
	events := os.NewFile(uintptr(fd), "inotify")
	go func() {
		if _, err := events.Read(make([]byte, 4096)); err == nil {
			f()
		}
	}()
	return events
}

// beginFault starts the combination's fault. The function that it returns lets the fault last, and ends it.
func (s *site) beginFault() (end func() error, err error) {
	first, second := s.Nodes[0], s.Nodes[1]
	switch {
	case s.has("restart"):
		return func() error { return errors.Join(first.Start(), s.WaitMembers(2)) }, first.Crash()
	case s.has("join"):
		return func() error { return s.WaitMembers(3) }, s.Nodes[2].Start()
	case s.has("drain"):
		return s.drain, nil
	case s.has("pause"):
		end = func() error { // the shell thaws the disks even if the test is interrupted
			return sh(`trap "" INT TERM; sleep $1; fsfreeze -u "$2"; fsfreeze -u "$3"`,
				fmt.Sprint(faultTime.Seconds()), first.CacheDir, second.CacheDir)
		}
		return end, sh(`fsfreeze -f "$1" && fsfreeze -f "$2"`, first.CacheDir, second.CacheDir)
	case s.has("directory"):
		return afterFaultTime(func() error { return s.server.Set(faulty.None, 0) }), s.server.Set(faulty.Hang, 1)
	}
	return afterFaultTime(s.Origin.Resume), s.Origin.Stop()
}

// drain removes the third node.
func (s *site) drain() error {
	result, err := s.Nodes[2].Run("drain")
	lacksRoom := s.has("mounted") && result.Code == 3 // two nodes cannot hold what has filled three
	if err != nil && !lacksRoom {
		return err
	}
	_, err = s.Nodes[2].Proc.Wait(stepTimeout)
	return errors.Join(err, s.WaitMembers(2))
}

func afterFaultTime(f func() error) func() error {
	return func() error {
		time.Sleep(faultTime)
		return f()
	}
}

func sh(script string, args ...string) error {
	output, err := exec.Command("sh", append([]string{"-c", script, "sh"}, args...)...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", script, err, output)
	}
	return nil
}
