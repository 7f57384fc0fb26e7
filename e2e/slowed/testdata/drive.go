package disk

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// driveLatency applies to each read and direct write. A buffered write waits only for its turn.
const driveLatency = 100 * time.Microsecond

// modelSpace makes every drive an empty one of 4 TiB.
func modelSpace(s *unix.Statfs_t) {
	s.Blocks = 4 << 40 / uint64(s.Bsize)
	s.Bfree = s.Blocks
	s.Bavail = s.Blocks
}

// A driveQueue serves transfers in order at a fixed rate.
type driveQueue struct {
	rate      float64 // bytes per second
	faultFrom int64   // Unix nanoseconds from which faultRate applies, unless that is 0
	faultRate float64

	mu   sync.Mutex
	free time.Time
}

func (q *driveQueue) wait(latency time.Duration, bytes int64) {
	q.mu.Lock()
	if q.free.Before(time.Now()) {
		q.free = time.Now()
	}
	if q.faultRate > 0 && q.free.UnixNano() >= q.faultFrom {
		q.rate = q.faultRate
	}
	q.free = q.free.Add(time.Duration(float64(bytes) / q.rate * float64(time.Second)))
	end := q.free.Add(latency)
	q.mu.Unlock()
	time.Sleep(time.Until(end))
}

func sizeOf(bufs [][]byte) (bytes int64) {
	for _, buf := range bufs {
		bytes += int64(len(buf))
	}
	return bytes
}

type modelDrive struct{ writes, reads driveQueue }

// modelDrives holds a *modelDrive for each cache directory.
var modelDrives sync.Map

// A modelFile is a data file that discards what is written, and reads as zeros.
type modelFile struct {
	osFile
	drive *modelDrive
}

func modelOf(f osFile) FSFile {
	if !strings.HasSuffix(f.f.Name(), dataSuffix) {
		return f
	}
	return modelFile{f, driveOf(f.f)}
}

func driveOf(f *os.File) *modelDrive {
	dir, _, _ := strings.Cut(f.Name(), "/objects/")
	if drive, ok := modelDrives.Load(dir); ok {
		return drive.(*modelDrive)
	}
	fresh := new(modelDrive)
	if _, err := fmt.Sscan(os.Getenv("SLOWED_DRIVE"), &fresh.writes.rate, &fresh.reads.rate); err != nil {
		panic("SLOWED_DRIVE: " + err.Error())
	}
	for _, q := range []*driveQueue{&fresh.writes, &fresh.reads} {
		var node string
		_, err := fmt.Sscan(os.Getenv("SLOWED_DRIVE_FAULT"), &node, &q.faultFrom, &q.faultRate)
		if err != nil || !strings.Contains(dir, "/"+node+"/") {
			q.faultRate = 0
		}
	}
	drive, _ := modelDrives.LoadOrStore(dir, fresh)
	return drive.(*modelDrive)
}

// modelRead waits for the drive and returns f. Blocks for peers are read from the file itself, past a modelFile.
func modelRead(f *os.File, bytes int64) *os.File {
	driveOf(f).reads.wait(driveLatency, bytes)
	return f
}

var _ vectorFile = modelFile{}

func (f modelFile) ReadAt(p []byte, off int64) (int, error) {
	return len(p), f.readVector([][]byte{p}, off)
}

func (f modelFile) readVector(bufs [][]byte, _ int64) error {
	for _, buf := range bufs {
		clear(buf)
	}
	f.drive.reads.wait(driveLatency, sizeOf(bufs))
	return nil
}

func (f modelFile) WriteAt(p []byte, _ int64) (int, error) {
	f.drive.writes.wait(0, int64(len(p)))
	return len(p), nil
}

func (f modelFile) writeDirect(bufs [][]byte, _ int64) error {
	f.drive.writes.wait(driveLatency, sizeOf(bufs))
	return nil
}
