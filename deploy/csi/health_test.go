package csi

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/shardwell/shardwell/deploy/kube"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/tenant"
)

// A healthTest is a driver whose events are recorded.
type healthTest struct {
	*nodeService
	t        *testing.T
	machine  *fakeMachine
	reporter *healthReporter
	events   []string
	apiErr   error
}

func newHealthTest(t *testing.T, pods int) *healthTest {
	h := &healthTest{t: t, machine: newFake()}
	h.nodeService, _ = fakeDriver(t, h.machine, tenant.Policy{})
	h.reporter = &healthReporter{volumes: h.driver.volumes, warn: func(_ context.Context, w kube.PodWarning) error {
		if h.apiErr == nil {
			h.events = append(h.events, fmt.Sprintf("%s/%s/%s %s", w.Namespace, w.Pod, w.UID, w.Reason))
		}
		return h.apiErr
	}}
	for i := range pods {
		name := fmt.Sprint("pod-", i)
		h.mustPublish(t, inline(name, h.at(name), map[string]string{"bucketName": "data", kubePod: name}))
	}
	return h
}

// check runs one check and returns its events.
func (h *healthTest) check() []string {
	h.events = nil
	h.reporter.check(h.t.Context())
	return h.events
}

// want runs one check and compares the reasons of its events, which must be for the first Pod.
func (h *healthTest) want(when string, reasons ...string) {
	h.t.Helper()
	for i := range reasons {
		reasons[i] = "team/pod-0/uid " + reasons[i]
	}
	if got := h.check(); !slices.Equal(got, reasons) {
		h.t.Errorf("%s: events are %q, want %q", when, got, reasons)
	}
}

func TestHealthEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHealthTest(t, 1)
		h.want("healthy")
		h.machine.down = control.ErrNoNode
		h.want("during a restart")
		h.machine.down = nil
		h.want("after a restart")

		h.machine.down = control.ErrNoNode
		h.machine.crash()
		h.driver.volumes.repair(t.Context())
		h.want("first check without a daemon")
		h.apiErr = errors.New("no API server")
		h.want("without the API server")
		h.apiErr = nil
		h.want("without a daemon", "MountEnded", "DaemonUnreachable")
		time.Sleep(remindInterval - time.Second)
		h.want("already reported")
		time.Sleep(time.Second)
		h.want("before the events expire", "MountEnded", "DaemonUnreachable")

		h.machine.down = nil
		h.driver.volumes.repair(t.Context())
		h.want("after the repair", "MountRecreated")
		h.want("healthy again")
	})
}

func TestHealthEventsArePaced(t *testing.T) {
	const pods = maxEventsPerCheck + 2
	h := newHealthTest(t, pods)
	restarted, err := openVolumes(h.driver.volumes.volumesConfig) // the records name the Pods
	if err != nil {
		t.Fatal(err)
	}
	h.reporter.volumes = restarted
	h.machine.down = control.ErrNoNode
	var all []string
	for _, want := range []int{0, maxEventsPerCheck, 2, 0} {
		events := h.check()
		if len(events) != want {
			t.Errorf("events are %q, want %d", events, want)
		}
		all = append(all, events...)
	}
	slices.Sort(all)
	if len(slices.Compact(all)) != pods {
		t.Errorf("not every Pod has an event: %q", all)
	}
}

// The daemon can complete a mount although the driver's call failed.
func TestMountThatWorksAgainIsHealthy(t *testing.T) {
	s, _ := fakeDriver(t, newFake(), tenant.Policy{NodeIdentity: []string{"*=*"}})
	s.mustPublish(t, inline("v", s.at("v"), map[string]string{"bucketName": "data"}))
	shared := s.driver.volumes.inUse()[0]
	shared.ended.Store(true)
	s.driver.volumes.repairMount(t.Context(), shared)
	if shared.ended.Load() {
		t.Error("the mount is still reported as ended")
	}
}

func TestWaitingCloseEvent(t *testing.T) {
	h := newHealthTest(t, 1)
	h.machine.waits = map[string]string{"/another/mount": "close waits"}
	h.check()
	h.want("while another mount waits")
	h.machine.waits[h.driver.volumes.inUse()[0].dir] = "close waits"
	h.check()
	h.want("while the volume waits", "CloseWaiting")
}

func TestFailedSaveEvent(t *testing.T) {
	h := newHealthTest(t, 1)
	dir := h.driver.volumes.inUse()[0].dir
	h.machine.failedSaves = map[string]string{dir: "a"}
	h.apiErr = errors.New("no API server")
	h.want("without the API server")
	h.apiErr = nil
	h.want("after a loss", "SaveFailed")
	h.want("already reported")

	h.machine.failedSaves[dir] = "b; a"
	h.driver.cfg.Warn = h.reporter.warn
	req := &csi.NodeUnpublishVolumeRequest{VolumeId: "pod-0", TargetPath: h.at("pod-0")}
	_, err := h.NodeUnpublishVolume(t.Context(), req)
	if err != nil || len(h.events) != 1 {
		t.Errorf("a Pod that ends between two checks has the events %q: %v", h.events, err)
	}
}

func TestEventForFilesThatOutlastPod(t *testing.T) {
	h := newHealthTest(t, 1)
	h.machine.waits = map[string]string{h.driver.volumes.inUse()[0].dir: "still trying"}
	h.driver.cfg.Warn = h.reporter.warn
	req := &csi.NodeUnpublishVolumeRequest{VolumeId: "pod-0", TargetPath: h.at("pod-0")}
	_, err := h.NodeUnpublishVolume(t.Context(), req)
	if err != nil || len(h.events) != 1 {
		t.Errorf("the Pod has the events %q: %v", h.events, err)
	}
}
