package controller

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/tools/events"
	"sigs.k8s.io/controller-runtime/pkg/client/fake"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"github.com/shardwell/shardwell/deploy/api/v1alpha1"
	"github.com/shardwell/shardwell/internal/api/kubernetes"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/dataset/warm/warmpb"
	"github.com/shardwell/shardwell/internal/tenant"
)

var testName = types.NamespacedName{Namespace: "team", Name: "images"}

// A fixture is a reconciler with one Dataset. It also acts as the nodes.
type fixture struct {
	*reconciler
	t        *testing.T
	recorder *events.FakeRecorder
	targets  map[string]*warm.Target
	access   kubernetes.Access
	status   *warm.Status
	err      error
}

func (f *fixture) Sync(_ context.Context, t *warm.Target, a kubernetes.Access) (*warm.Status, error) {
	f.targets[t.Name], f.access = t, a
	return f.status, f.err
}

func (f *fixture) Release(_ context.Context, name string) error {
	delete(f.targets, name)
	return nil
}

func (f *fixture) Targets(context.Context) ([]string, error) {
	return slices.Collect(maps.Keys(f.targets)), nil
}

func keys(namespace, name, id string) *corev1.Secret {
	return &corev1.Secret{
		Namespace: namespace, Name: name,
		Data: map[string][]byte{"AWS_ACCESS_KEY_ID": []byte(id), "AWS_SECRET_ACCESS_KEY": []byte("hidden")},
	}
}

func newFixture(t *testing.T, change func(*v1alpha1.DatasetSpec)) *fixture {
	ds := &v1alpha1.Dataset{Namespace: testName.Namespace, Name: testName.Name, Generation: 1}
	ds.Spec.Source.URI, ds.Spec.Credentials.SecretName = "s3://data/images", "keys"
	if change != nil {
		change(&ds.Spec)
	}
	f := &fixture{t: t, recorder: events.NewFakeRecorder(100), targets: make(map[string]*warm.Target)}
	f.status = &warm.Status{Phase: warm.PhaseCached, Objects: 2, Bytes: 2048, WantedBytes: 4096, CachedBytes: 4096}
	f.reconciler = &reconciler{
		cluster: f, events: f.recorder,
		cfg: Config{Limits: Limits{"*": 1, "team": 1 << 30}, VerifyInterval: time.Minute, LabelNodes: true,
			Policy: tenant.Policy{NodeIdentity: []string{"other=*", "team=s3://data/image"}}},
		api: fake.NewClientBuilder().WithScheme(ManagerOptions().Scheme).WithStatusSubresource(ds).WithObjects(
			ds, keys("team", "keys", "first"), keys("other", "theirs", "first"),
			&corev1.ServiceAccount{Namespace: "team", Name: "reader"},
			&corev1.Node{Name: "cpu"},
			&corev1.Node{Name: "gpu", Labels: map[string]string{"pool": "gpu"}},
		).Build(),
	}
	return f
}

// reconcile checks that Ready becomes want, which has the form STATUS/REASON.
func (f *fixture) reconcile(want string) *v1alpha1.Dataset {
	f.t.Helper()
	if result, err := f.Reconcile(f.t.Context(), reconcile.Request{NamespacedName: testName}); !errors.Is(err, f.err) || (err == nil && result.IsZero()) {
		f.t.Fatalf("Reconcile = %v, %v; want a requeue and error %v", result, err, f.err)
	}
	var ds v1alpha1.Dataset
	f.expect("Get", f.api.Get(f.t.Context(), testName, &ds), nil)
	c := meta.FindStatusCondition(ds.Status.Conditions, v1alpha1.ConditionReady)
	f.expect("Ready ("+c.Message+")", string(c.Status)+"/"+c.Reason, want)
	return &ds
}

func (f *fixture) expect(what string, got, want any) {
	f.t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		f.t.Errorf("%s = %v, want %v", what, got, want)
	}
}

func onPool(pool v1alpha1.LabelValue) func(*v1alpha1.DatasetSpec) {
	return func(s *v1alpha1.DatasetSpec) {
		s.Warm.EveryNode = true
		s.Warm.NodeSelector = &v1alpha1.NodeSelector{MatchLabels: map[string]v1alpha1.LabelValue{"pool": pool}}
	}
}

func TestRejectedDatasetsAreReleased(t *testing.T) {
	for reason, change := range map[string]func(*v1alpha1.DatasetSpec){
		"NotAllowed":             func(s *v1alpha1.DatasetSpec) { s.Credentials.SecretName = "" },
		"CredentialsUnavailable": func(s *v1alpha1.DatasetSpec) { s.Credentials.SecretName = "theirs" },
		"InvalidConfiguration":   func(s *v1alpha1.DatasetSpec) { s.Source.Endpoint = "http://169.254.169.254" },
		"InsufficientNodes":      onPool("none"),
	} {
		f := newFixture(t, change)
		f.targets[testName.String()] = &warm.Target{}
		f.reconcile("False/" + reason)
		f.expect(reason+": targets", len(f.targets), 0)
		f.expect(reason+": URI sent to the nodes", f.access.URI, "")
	}
}

func TestLimits(t *testing.T) {
	f := newFixture(t, nil)
	f.expect("Set", f.cfg.Limits.Set("team=2Ki"), nil)
	f.reconcile("True/Cached")
	f.expect("limit", f.targets[testName.String()].LimitBytes, 2048)
	f.expect("Set", f.cfg.Limits.Set("team=0"), nil)
	f.reconcile("False/LimitExceeded")
	for _, text := range []string{"team", "=1Gi", "team=-1", "te*m=1", "team=lots"} {
		f.expect(text+" is refused", f.cfg.Limits.Set(text) != nil, true)
	}
}

func TestStatusIsWrittenOnlyOnChange(t *testing.T) {
	f := newFixture(t, nil)
	f.status.ZoneBytes = map[string]int64{"b": 3072, "a": 1024}
	f.status.ZoneWantedBytes = map[string]int64{"a": 4096, "b": 3072, "c": 1024}
	ds := f.reconcile("True/Cached")
	f.expect("status", []any{ds.Status.Size, ds.Status.CachedPercent, ds.Status.Zones}, "[2.0KiB 100 [{a 25} {b 100} {c 0}]]")
	f.expect("version", f.reconcile("True/Cached").ResourceVersion, ds.ResourceVersion)
	f.status.Phase, f.status.CachedBytes = warm.PhaseDataLost, 4095
	f.expect("percent", f.reconcile("False/DataLost").Status.CachedPercent, 99)
	f.status.Phase, f.status.Error = warm.PhaseAccessDenied, "denied (request 1)"
	ds = f.reconcile("False/AccessDenied")
	f.status.Error = "denied (request 2)"
	f.expect("version after a retry", f.reconcile("False/AccessDenied").ResourceVersion, ds.ResourceVersion)

	var recorded []string
	for len(f.recorder.Events) > 0 {
		recorded = append(recorded, strings.Fields(<-f.recorder.Events)[:2]...)
	}
	f.expect("events", recorded, "[Normal Cached Warning DataLost Warning AccessDenied]")
}

func TestRefusedZonesAreNamed(t *testing.T) {
	f := newFixture(t, nil)
	f.status.ZoneWantedBytes = map[string]int64{"a": 4096, "b": 4096, "": 4096}
	f.reconcile("True/Cached")
	<-f.recorder.Events
	for zone, name := range map[string]string{"b": "zone b", "": "zone (none)"} {
		refused := &warmpb.RefusedZone{Zone: zone, Phase: warm.PhaseNoSpace, Error: "1 MiB is free"}
		f.status.RefusedZones = append(f.status.RefusedZones, refused)
		ds := f.reconcile("True/Cached")
		f.expect("refused", meta.IsStatusConditionFalse(ds.Status.Conditions, v1alpha1.ConditionZonesAdmitted), true)
		refused.Error = "2 MiB are free"
		f.expect("version after a retry", f.reconcile("True/Cached").ResourceVersion, ds.ResourceVersion)
		if len(f.recorder.Events) != 1 {
			t.Fatalf("%d events for %s, want 1", len(f.recorder.Events), name)
		}
		event := <-f.recorder.Events
		for _, want := range []string{"Warning ZonesRefused", name + " (InsufficientSpace)", "nodeSelector", "1 MiB"} {
			f.expect(event+" has "+want, strings.Contains(event, want), true)
		}
	}
	f.status.RefusedZones = nil
	ds := f.reconcile("True/Cached")
	f.expect("admitted", meta.IsStatusConditionTrue(ds.Status.Conditions, v1alpha1.ConditionZonesAdmitted), true)
}

func TestReadyExpiresWithoutVerification(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, nil)
		f.reconcile("True/Cached")
		f.err = errors.New("no node")
		f.reconcile("True/Cached")
		time.Sleep(unreachableGrace)
		f.reconcile("Unknown/VerificationFailed")
		f.err = nil
		f.reconcile("True/Cached")

		f.status.Phase = warm.PhasePending
		f.reconcile("True/Cached")
		time.Sleep(pendingGrace - time.Second)
		f.err = errors.New("the node restarts")
		f.reconcile("True/Cached")
		f.err = nil
		time.Sleep(time.Second)
		f.reconcile("Unknown/Pending")
		f.status.Phase = warm.PhaseCached
		ds := f.reconcile("True/Cached")

		f.status.Phase = warm.PhasePending
		ds.Generation++
		f.expect("Update", f.api.Update(t.Context(), ds), nil)
		f.reconcile("Unknown/Pending")
	})
}

func TestReadyOutlastsRestarts(t *testing.T) {
	f := newFixture(t, onPool("gpu"))
	f.status.FullCopies = []string{"gpu"}
	f.status.Phase = warm.PhaseRestarting
	f.reconcile("False/NodesRestarting") // it was never complete
	f.status.Phase = warm.PhaseCached
	ds := f.reconcile("True/Cached")

	f.status.Phase = warm.PhaseRestarting
	f.status.FullCopies = nil
	f.expect("version", f.reconcile("True/Cached").ResourceVersion, ds.ResourceVersion)
	labeled, err := f.labeledDatasets(t.Context())
	f.expect("labels", []any{labeled, err}, "[[team/images] <nil>]")
	f.status.Objects++
	f.reconcile("False/NodesRestarting")
}

func TestNewKeysChangeTheRevision(t *testing.T) {
	f := newFixture(t, nil)
	f.reconcile("True/Cached")
	before := f.targets[testName.String()].Revision
	f.expect("Update", f.api.Update(t.Context(), keys("team", "keys", "second")), nil)
	f.reconcile("True/Cached")
	f.expect("access", []string{f.access.Tenant.Name, f.access.Credentials.AccessKey}, "[namespace/team second]")
	f.expect("revision changed", f.targets[testName.String()].Revision != before, true)
}

func TestServiceAccountCredentials(t *testing.T) {
	f := newFixture(t, func(s *v1alpha1.DatasetSpec) {
		s.Credentials = v1alpha1.Credentials{ServiceAccountName: "reader", RoleARN: "role"}
	})
	f.reconcile("True/Cached")
	f.expect("credentials", []any{f.access.Credentials, f.access.Credentials.RoleARN}, "[a web identity role]")
	f.cfg.Policy.Sources = []string{"secret"}
	f.reconcile("False/InvalidConfiguration")
}

func TestDeletedDatasetIsCleanedUp(t *testing.T) {
	f := newFixture(t, onPool("gpu"))
	f.status.FullCopies = []string{"gpu"}
	ds := f.reconcile("True/Cached")
	f.expect("selected nodes", f.targets[testName.String()].Nodes, "[gpu]")
	labels := func() map[string]string {
		var node corev1.Node
		f.expect("Get", f.api.Get(t.Context(), types.NamespacedName{Name: "gpu"}, &node), nil)
		return node.Labels
	}
	f.expect("labels", labels(), "map[pool:gpu team.dataset.shardwell.io/images:true]")
	f.targets["team/"+rand.Text()] = &warm.Target{} // named as for shardwell warm DIR
	f.findOrphans(t.Context(), func(req reconcile.Request) { t.Errorf("%v is not an orphan", req) })

	f.expect("Delete", f.api.Delete(t.Context(), ds), nil)
	f.targets = map[string]*warm.Target{"team/unlabeled": {}}
	f.findOrphans(t.Context(), func(req reconcile.Request) { f.Reconcile(t.Context(), req) })
	f.expect("labels after deletion", labels(), "map[pool:gpu]")
	f.expect("targets after deletion", len(f.targets), 0)
}
