package csi

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/tenant"
)

const (
	preemptTimeout = 5 * time.Second // for a canceled publish; part of the 30 s unpublish budget
	repairInterval = 10 * time.Second
)

// A volumeSpec is a validated publish request.
type volumeSpec struct {
	volumeID    string
	target      string
	namespace   string
	pod, podUID string
	uri         string
	noExec      bool
	options     map[string]string // input to config.Config.WithAttributes
	fingerprint string            // hash of the immutable fields
	dataset     map[string]string // attributes from the Dataset, if the volume names one
	isNew       bool              // the volume was not published before
	exclusive   bool              // ReadWriteOncePod
	access      access
}

// access describes the credentials of a volume.
type access struct {
	source      string // authenticationSource
	identity    string // digest of the credentials; "" for the node's identity
	credentials auth.Credentials
	dir         string // directory of the rule that allows a file:// volume, if any
	ca          string // PEM contents of the caFile option, if set
}

// key identifies a volume at one target. A PersistentVolume has a target for each Pod.
func (spec volumeSpec) key() string { return keyOf(spec.volumeID, spec.target) }

// provisionedID returns the volume's ID if the controller created it. Such a volume can be modified,
// so it shares no mount with other volumes.
func (spec volumeSpec) provisionedID() string {
	if strings.HasPrefix(spec.volumeID, VolumeIDPrefix) {
		return spec.volumeID
	}
	return ""
}

func keyOf(volumeID, target string) string { return volumeID + "\x00" + target }

type volumesConfig struct {
	daemon Daemon
	host   host
	log    *slog.Logger
	root   string // kubelet directory
	dir    string // state directory for mounts and records

	maxVolumes, maxNamespaceVolumes int
}

// volumes tracks the published volumes and their daemon mounts. Lock order: the volume's operation,
// sharedMount.lock, mu.
type volumes struct {
	volumesConfig
	operations operations

	mu     sync.Mutex
	shared map[string]*sharedMount // by record.Name
}

// A sharedMount is a daemon mount that one or more volumes are bound to.
type sharedMount struct {
	record
	dir  string
	lock chan struct{} // serializes daemon calls
	// credentials and known are guarded by lock. After a driver restart, the credentials are
	// unknown until the kubelet republishes a volume.
	credentials auth.Credentials
	known       bool
	supplier    string            // volume that supplied credentials, or ""; guarded by mu
	last        map[string]string // latest credentials digest by volume; guarded by mu
	ended       atomic.Bool       // the mount was found disconnected and has not been recreated
	failedSaves atomic.Value      // the last such message that was reported to the Pods
}

// publish mounts a volume at its target. Repeating the call renews its credentials.
func (v *volumes) publish(ctx context.Context, spec volumeSpec) error {
	ctx, end, err := v.operations.begin(ctx, spec.key(), false)
	if err != nil {
		return ToStatus(err)
	}
	defer end()
	s, existing, err := v.join(spec)
	if err != nil {
		return ToStatus(err)
	}
	spec.isNew = !existing
	err = v.mountAndBind(ctx, s, spec)
	switch {
	case err == nil:
		v.markBound(s, spec.key())
		v.save(s)
		if !existing {
			v.log.Info("csi: volume published", "volume", spec.volumeID, "target", spec.target, "uri", s.URI, "mount",
				s.Name)
		}
		return nil
	case existing:
		return transient(err)
	}
	v.leave(context.WithoutCancel(ctx), s, spec.key())
	return ToStatus(err)
}

// markBound makes a volume eligible for repair.
func (v *volumes) markBound(s *sharedMount, key string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	p := s.Volumes[key]
	p.bound = true
	s.Volumes[key] = p
}

// join assigns a volume to a matching mount or a new one. existing reports whether the volume was
// already published.
func (v *volumes) join(spec volumeSpec) (s *sharedMount, existing bool, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	count, inNamespace := 0, 0
	var match *sharedMount
	for _, s := range v.shared {
		if have, ok := s.Volumes[spec.key()]; ok {
			if have.Fingerprint != spec.fingerprint {
				return nil, true, errorf(codes.AlreadyExists,
					"volume %s is already published at %s with different attributes", spec.volumeID, spec.target)
			}
			return s, true, s.checkRenewal(spec)
		}
		count += len(s.Volumes)
		if s.Namespace == spec.namespace {
			inNamespace += len(s.Volumes)
		}
		for _, p := range s.Volumes {
			if spec.exclusive && p.VolumeID == spec.volumeID {
				return nil, false, errorf(codes.FailedPrecondition,
					"volume %s is ReadWriteOncePod and already published at %s", spec.volumeID, p.Target)
			}
		}
		if s.matches(spec) {
			match = s
		}
	}
	if count >= v.maxVolumes {
		return nil, false, errorf(codes.ResourceExhausted,
			"this node has reached its limit of %d volumes: raise --max-volumes", count)
	}
	if inNamespace >= v.maxNamespaceVolumes {
		return nil, false, errorf(
			codes.ResourceExhausted,
			"namespace %q has reached its limit of %d volumes on this node: "+
				"raise the chart value csi.config.maxNamespaceVolumes",
			spec.namespace,
			inNamespace,
		)
	}
	if match == nil {
		var name [8]byte
		_, _ = rand.Read(name[:]) // never fails
		match = v.newShared(record{
			Name: hex.EncodeToString(name[:]), URI: spec.uri, Options: spec.options,
			Namespace: spec.namespace, Source: spec.access.source, Identity: spec.access.identity,
			AllowedDir: spec.access.dir, Provisioned: spec.provisionedID(), Volumes: make(map[string]published),
		})
	}
	match.Volumes[spec.key()] = published{VolumeID: spec.volumeID, Target: spec.target, NoExec: spec.noExec,
		Fingerprint: spec.fingerprint, Identity: spec.access.identity, Dataset: spec.dataset,
		Pod: spec.pod, PodUID: spec.podUID}
	return match, false, nil
}

// newShared adds a mount to the table. The caller holds mu.
func (v *volumes) newShared(r record) *sharedMount {
	s := &sharedMount{
		record: r,
		dir:    filepath.Join(v.dir, "mounts", r.Name),
		lock:   make(chan struct{}, 1),
		last:   make(map[string]string),
	}
	v.shared[r.Name] = s
	return s
}

// matches reports whether a new volume may share s.
func (s *sharedMount) matches(spec volumeSpec) bool {
	// A mount has one set of keys, and two Secrets that are equal now can differ later. The kubelet does not name a
	// volume's Secret, so only the Pods of one PersistentVolume are known to have the same.
	for _, p := range s.Volumes {
		if s.Source == tenant.SourceSecret && p.VolumeID != spec.volumeID {
			return false
		}
	}
	return s.URI == spec.uri && s.Namespace == spec.namespace && s.Source == spec.access.source &&
		s.Identity == spec.access.identity && s.AllowedDir == spec.access.dir &&
		s.Provisioned == spec.provisionedID() && maps.Equal(s.Options, spec.options)
}

// checkRenewal rejects a republish whose Secret changes more than the keys. The mount keeps its
// options, so the new credentials would be sent to an endpoint that they were not authorized for.
func (s *sharedMount) checkRenewal(spec volumeSpec) error {
	changed := func(key string) bool { return s.Options[key] != spec.options[key] }
	if s.Source != spec.access.source || s.URI != spec.uri || changed("endpoint") || changed("region") ||
		changed("caFile") || changed("gcsEndpoint") || changed("azureEndpoint") {
		return errorf(codes.Unavailable, "the credential source, bucket, endpoint, region or ca.crt of a "+
			"mounted volume cannot change: restore the Secret or recreate the Pod")
	}
	return nil
}

// mountAndBind ensures that s is mounted and bound to the volume's target.
func (v *volumes) mountAndBind(ctx context.Context, s *sharedMount, spec volumeSpec) error {
	if err := v.serve(ctx, s, &spec); err != nil {
		return err
	}
	return v.bind(s, spec.target, spec.noExec)
}

// serve asks the daemon to mount s. If spec is not nil, it first renews the credentials.
func (v *volumes) serve(ctx context.Context, s *sharedMount, spec *volumeSpec) error {
	select {
	case s.lock <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	defer func() { <-s.lock }()
	if spec != nil {
		v.renew(s, spec)
	}
	if !s.known && s.Source != tenant.SourceDriver {
		if v.served(s) {
			return nil // the daemon has newer credentials than spec
		}
		return errorf(codes.Unavailable, "%s: waiting for the kubelet to resend the credentials", s.URI)
	}
	if spec != nil && spec.access.ca != "" {
		if err := v.writeCA(s.Options["caFile"], spec.access.ca); err != nil {
			return fmt.Errorf("write CA file: %w", unwrapPath(err))
		}
	}
	if err := os.MkdirAll(s.dir, 0o750); err != nil {
		return fmt.Errorf("mount directory %s: %w", s.dir, unwrapPath(err))
	}
	_, err := v.daemon.Mount(ctx, mount.Request{
		URI: s.URI, Dir: s.dir, Options: s.Options, Credentials: s.credentials, NewReader: spec != nil && spec.isNew,
		Tenant: auth.Tenant{Name: tenantName(s.Namespace), Dir: s.AllowedDir, Volume: s.Provisioned},
	})
	if err == nil {
		s.ended.Store(false)
	}
	return err
}

// renew adopts a volume's credentials if they changed since its last publish, or if no volume has the mount's
// credentials any more. It otherwise keeps those of the mount, which may be newer because the kubelet updates Pods one
// at a time. Switching tokens also costs an STS call. The caller holds s.lock.
func (v *volumes) renew(s *sharedMount, spec *volumeSpec) {
	v.mu.Lock()
	defer v.mu.Unlock()
	key := spec.key()
	c := spec.access.credentials
	p, ok := s.Volumes[key]
	if !ok {
		return // unpublished concurrently
	}
	same := digest(c.AccessKey, c.SecretKey, c.SessionToken, c.WebIdentityToken, c.RoleARN, c.STSEndpoint,
		c.HubToken, string(c.CloudKey))
	changed := p.Identity != spec.access.identity
	fresh := s.last[key] != same || s.supplier == "" || !s.known
	if changed || s.orphaned() || (s.Identity == spec.access.identity && fresh) {
		s.Identity = spec.access.identity
		s.credentials = c
		s.known = true
		s.supplier = key
	}
	p.Identity = spec.access.identity
	s.Volumes[key], s.last[key] = p, same
}

// orphaned reports whether no remaining volume has the mount's credentials. The caller holds mu.
func (s *sharedMount) orphaned() bool {
	for _, p := range s.Volumes {
		if p.Identity == s.Identity {
			return false
		}
	}
	return true
}

// served reports whether s is mounted and connected.
func (v *volumes) served(s *sharedMount) bool {
	all, err := v.host.table()
	if err != nil {
		return false
	}
	_, ok := topmost(all, s.dir)
	return ok && v.host.alive(s.dir)
}

// bind binds s to target if it is not bound already. It stacks the new mount on a dead one, because
// only a stacked mount propagates to containers with mountPropagation: HostToContainer.
func (v *volumes) bind(s *sharedMount, target string, noExec bool) error {
	all, err := v.host.table()
	if err != nil {
		return err
	}
	under, ok := topmost(all, s.dir)
	if !ok {
		return errorf(codes.FailedPrecondition,
			"the daemon's mount %s is not visible to the driver: check the mount propagation of %s", s.dir, v.dir)
	}
	at, mounted := topmost(all, target)
	switch {
	case mounted && at.Ours() && at.Device == under.Device:
		return nil
	case mounted && !at.Ours():
		return errorf(codes.FailedPrecondition, "target_path %s: a file system of type %s (%s) is mounted there",
			target, at.Type, at.Source)
	case mounted && layers(all, target) >= maxLayers:
		v.log.Warn("csi: too many stacked mounts; restart the Pod to use the repaired volume", "target", target, "uri",
			s.URI)
		if err := v.host.detach(target); err != nil {
			return err
		}
	case mounted:
		v.log.Info("csi: rebinding disconnected volume", "target", target, "uri", s.URI)
	}
	return v.host.attach(s.dir, target, noExec, s.Options["writable"] == "true")
}

// layers counts the mounts stacked on dir.
func layers(all []fuse.MountEntry, dir string) (n int) {
	for _, e := range all {
		if e.Dir == dir {
			n++
		}
	}
	return n
}

// topmost returns the topmost mount on dir.
func topmost(all []fuse.MountEntry, dir string) (e fuse.MountEntry, ok bool) {
	for _, a := range slices.Backward(all) {
		if a.Dir == dir {
			return a, true
		}
	}
	return e, false
}

// unpublish unmounts a volume even if it is busy. An unknown volume is not an error.
func (v *volumes) unpublish(ctx context.Context, volumeID, target string) error {
	key := keyOf(volumeID, target)
	wait, cancel := context.WithTimeout(ctx, preemptTimeout)
	defer cancel()
	_, end, err := v.operations.begin(wait, key, true)
	if err != nil {
		return ToStatus(errorf(codes.Aborted, "volume %s is still being published: try again", volumeID))
	}
	defer end()
	if err := v.host.detach(target); err != nil {
		return ToStatus(err)
	}
	if s := v.find(key); s != nil {
		v.storeLogs(ctx, s)
		v.leave(context.WithoutCancel(ctx), s, key)
		v.log.Info("csi: volume unpublished", "volume", volumeID, "target", target, "uri", s.URI)
	}
	return nil
}

// storeLogs asks the daemon to upload the mount's log files when a Pod ends, instead of at the next periodic upload.
// Other Pods may keep the mount for a long time. A failure is only logged, so that the Pod can end.
func (v *volumes) storeLogs(ctx context.Context, s *sharedMount) {
	if s.Options["writable"] != "true" {
		return
	}
	if err := v.daemon.StoreLogs(ctx, s.dir); err != nil {
		v.log.Warn("csi: the logs of a volume are not stored yet", "uri", s.URI, "error", err)
	}
}

// find returns the mount of the volume with the given key, or nil.
func (v *volumes) find(key string) *sharedMount {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, s := range v.shared {
		if _, ok := s.Volumes[key]; ok {
			return s
		}
	}
	return nil
}

// findID returns a mount of the volume at any target, or nil.
func (v *volumes) findID(volumeID string) *sharedMount {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, s := range v.shared {
		for _, p := range s.Volumes {
			if p.VolumeID == volumeID {
				return s
			}
		}
	}
	return nil
}

// leave removes a volume from s, and removes s with its last volume.
func (v *volumes) leave(ctx context.Context, s *sharedMount, key string) {
	v.mu.Lock()
	delete(s.Volumes, key)
	delete(s.last, key)
	if s.supplier == key {
		s.supplier = ""
	}
	last := len(s.Volumes) == 0
	if last {
		delete(v.shared, s.Name)
	}
	v.mu.Unlock()
	if !last {
		v.save(s)
		return
	}
	if err := v.drop(ctx, s.dir); err != nil {
		v.log.Warn("csi: cannot remove mount; will retry", "directory", s.dir, "uri", s.URI, "error", err)
		return
	}
	v.removeRecord(s.Name)
	if ca := s.Options["caFile"]; ca != "" {
		v.removeUnused(ca)
	}
}

// drop removes an unused mount. If the daemon does not unmount it, drop aborts the FUSE connection to release blocked
// readers. If the mount is still bound elsewhere, drop only detaches it.
func (v *volumes) drop(ctx context.Context, dir string) error {
	err := v.daemon.Release(ctx, dir)
	if err != nil && ctx.Err() == nil {
		v.log.Warn("csi: daemon failed to release mount", "directory", dir, "error", err)
	}
	all, tableErr := v.host.table()
	if tableErr != nil {
		return tableErr
	}
	if at, mounted := topmost(all, dir); mounted {
		elsewhere := false
		for _, e := range all {
			elsewhere = elsewhere || (e.Device == at.Device && e.Dir != dir)
		}
		if elsewhere {
			err = v.host.detach(dir)
		} else {
			err = v.host.abort(dir)
		}
		if err != nil {
			return err
		}
	}
	if err := os.Remove(dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return unwrapPath(err)
	}
	return nil
}
