package process

import (
	"errors"
	"hash/maphash"
	"time"
)

// A process can make a read of its files block for as long as it likes, for example by staying in execve. Such a read
// cannot be canceled and occupies a thread, and Go ends a program that has 10,000. Each read therefore needs a slot. It
// takes a shared one if possible, and otherwise one of the class to which the process's cgroup hashes. A hostile
// container can thus delay only 1/cgroupClasses of the others.
const (
	sharedSlots   = 128
	cgroupClasses = 256
	classSlots    = 2
)

var errBlocked = errors.New("earlier reads of /proc for this cgroup are still blocked")

var blockingReads = newSlots()

type slots struct {
	seed    maphash.Seed
	shared  chan struct{}
	classes [cgroupClasses]chan struct{}
}

func newSlots() *slots {
	s := &slots{seed: maphash.MakeSeed(), shared: make(chan struct{}, sharedSlots)}
	for i := range s.classes {
		s.classes[i] = make(chan struct{}, classSlots)
	}
	return s
}

// acquire waits up to InspectTimeout for a slot.
func (s *slots) acquire(cgroup func() string) (release func(), err error) {
	select {
	case s.shared <- struct{}{}:
		return func() { <-s.shared }, nil
	default:
	}
	class := s.classes[maphash.String(s.seed, cgroup())%cgroupClasses]
	select {
	case class <- struct{}{}:
		return func() { <-class }, nil
	case <-time.After(InspectTimeout):
		return nil, errBlocked
	}
}

// admit returns once the named file of a thread may be read. The caller must then call release.
func admit(thread uint32, name string) (release func(), err error) {
	switch name {
	case "cgroup", "schedstat", "status": // these never wait for the thread
		return func() {}, nil
	}
	return blockingReads.acquire(func() string {
		text, _ := Read(thread, "cgroup") // threads that have exited share a class
		return text
	})
}
