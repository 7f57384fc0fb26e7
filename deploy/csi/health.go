package csi

import (
	"context"
	"maps"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/deploy/kube"
)

const (
	healthInterval = 10 * time.Second
	// remindInterval is half of the time for which the API server keeps an event by default.
	remindInterval = 30 * time.Minute
	// maxEventsPerCheck spares the API server when one cause affects all Pods. The rest wait for later checks.
	maxEventsPerCheck = 8
	// lastCheckTimeout bounds the delay of a Pod's end while the daemon or the API server is down.
	lastCheckTimeout = 2 * time.Second
)

// A problem is a reason why a volume is not healthy.
type problem struct {
	status  csi.VolumeHealthErrorType
	reason  string
	message string
}

// mountRecreated is reported after a lost mount was recreated. The volume works again, but running containers may
// still have the old mount.
var mountRecreated = problem{
	reason: "MountRecreated",
	message: "the mount was lost and has been recreated: " +
		"restart the containers that do not use mountPropagation: HostToContainer",
}

// problems returns what is wrong with a volume. daemonErr is the result of a call to the daemon, and
// wait describes a waiting close, if any.
func problems(mountEnded bool, wait string, daemonErr error) (all []problem) {
	if wait != "" {
		all = append(all, problem{csi.VolumeHealthErrorType_DEGRADED, "CloseWaiting", wait})
	}
	if mountEnded {
		all = append(all, problem{csi.VolumeHealthErrorType_INACCESSIBLE, "MountEnded",
			"the mount is disconnected; it will be recreated when the daemon restarts"})
	}
	if daemonErr != nil {
		all = append(all, problem{csi.VolumeHealthErrorType_INACCESSIBLE, "DaemonUnreachable",
			status.Convert(transient(daemonErr)).Message()})
	}
	return all
}

// A healthReporter reports the problems of volumes as Pod events, because kubelets do not call NodeGetVolumeHealth by
// default. It reports only problems that two consecutive checks find, so a daemon restart causes no event.
type healthReporter struct {
	volumes *volumes
	node    string
	warn    func(context.Context, kube.PodWarning) error

	history map[string]*volumeHistory // by keyOf
}

// A volumeHistory is what earlier checks found for one volume.
type volumeHistory struct {
	device string               // of the mount that the Pod is known to have
	due    map[string]time.Time // when to report each problem of the latest check, by reason
}

// run checks the volumes until ctx is done.
func (r *healthReporter) run(ctx context.Context) error {
	for ctx.Err() == nil {
		r.check(ctx)
		_ = backoff.Sleep(ctx, healthInterval)
	}
	return nil
}

func (r *healthReporter) check(ctx context.Context) {
	v := r.volumes
	tops, err := v.tops()
	if err != nil {
		return // repair logs it
	}
	attempts := 0
	report := func(s *sharedMount, p published, found problem) bool {
		attempts++
		return attempts <= maxEventsPerCheck && r.report(ctx, s, p, found)
	}
	waits, daemonErr := v.daemon.Waits(ctx)
	history := make(map[string]*volumeHistory)
	for _, s := range v.inUse() {
		current := problems(s.ended.Load(), waits.GetByDir()[s.dir], daemonErr) // a check of the mount could block
		r.reportFailedSaves(ctx, s, waits.GetFailedSaves()[s.dir])
		for key, p := range v.publishedOf(s) {
			at, mounted := tops[p.Target]
			if !mounted || p.Pod == "" {
				continue
			}
			h := r.history[key]
			if h == nil {
				h = &volumeHistory{device: at.Device}
			}
			history[key] = h
			h.update(at.Device, current, func(found problem) bool { return report(s, p, found) })
		}
	}
	r.history = history
}

func (d *Driver) reporter() *healthReporter {
	return &healthReporter{volumes: d.volumes, node: d.cfg.NodeID, warn: d.cfg.Warn}
}

// checkAfterUnpublish creates events for the Pod of p if some of its saves have failed or are still waiting.
func (r *healthReporter) checkAfterUnpublish(ctx context.Context, s *sharedMount, p published) {
	if p.Pod == "" || r.warn == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, lastCheckTimeout)
	defer cancel()
	waits, _ := r.volumes.daemon.Waits(ctx) // the node's log names the files too
	for _, found := range problems(false, waits.GetByDir()[s.dir], nil) {
		r.report(ctx, s, p, found)
	}
	if failed := waits.GetFailedSaves()[s.dir]; failed != "" && s.failedSaves.Load() != failed {
		r.report(ctx, s, p, problem{reason: "SaveFailed", message: failed})
	}
}

// reportFailedSaves creates an event with the message failed for each Pod of s, unless it was already reported.
func (r *healthReporter) reportFailedSaves(ctx context.Context, s *sharedMount, failed string) {
	if failed == "" || s.failedSaves.Load() == failed {
		return
	}
	for _, p := range r.volumes.publishedOf(s) {
		if p.Pod != "" && !r.report(ctx, s, p, problem{reason: "SaveFailed", message: failed}) {
			return
		}
	}
	s.failedSaves.Store(failed)
}

// update records the result of a check, and calls report for what is due. If report returns false, the next
// update calls it again.
func (h *volumeHistory) update(device string, current []problem, report func(problem) bool) {
	if device != h.device && report(mountRecreated) {
		h.device = device
	}
	due := make(map[string]time.Time)
	for _, found := range current {
		at, seen := h.due[found.reason]
		if seen && !time.Now().Before(at) && report(found) {
			at = time.Now().Add(remindInterval)
		}
		due[found.reason] = at
	}
	h.due = due
}

// report creates an event and reports whether it succeeded.
func (r *healthReporter) report(ctx context.Context, s *sharedMount, p published, found problem) bool {
	err := r.warn(ctx, kube.PodWarning{
		Namespace: s.Namespace,
		Pod:       p.Pod,
		UID:       p.PodUID,
		Component: DriverName,
		Node:      r.node,
		Reason:    found.reason,
		Message:   "volume of " + s.URI + ": " + found.message,
	})
	if err != nil && ctx.Err() == nil {
		r.volumes.log.Warn("csi: cannot report the health of a volume", "reason", found.reason, "error", err)
	}
	return err == nil
}

// publishedOf returns a copy of the volumes of s.
func (v *volumes) publishedOf(s *sharedMount) map[string]published {
	v.mu.Lock()
	defer v.mu.Unlock()
	return maps.Clone(s.Volumes)
}
