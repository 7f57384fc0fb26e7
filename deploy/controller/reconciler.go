package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/tools/events"
	"k8s.io/client-go/util/workqueue"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller"
	"sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/predicate"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"
	"sigs.k8s.io/controller-runtime/pkg/source"

	"github.com/shardwell/shardwell/deploy/api/v1alpha1"
	"github.com/shardwell/shardwell/internal/api/kubernetes"
	"github.com/shardwell/shardwell/internal/dataset/warm"
)

const (
	// workers is high because a reconciliation mostly waits for a node.
	workers = 16
	// pollInterval is the period of status updates while the nodes work on a Dataset.
	pollInterval = 2 * time.Second
	// jitter spreads the verifications of Datasets that were loaded together.
	jitter = 0.1
	// unreachableGrace is how long a Dataset stays Ready while calls to the nodes fail. It covers a node's restart.
	unreachableGrace = time.Minute
	// pendingGrace is how long a Dataset stays Ready while a new coordinator has no result yet. The new coordinator
	// must list the source again, which takes about this long for 20 million objects.
	pendingGrace = 30 * time.Minute
)

// Cluster is the part of the nodes' API that the controller uses. [kubernetes.Client] implements it.
type Cluster interface {
	Sync(context.Context, *warm.Target, kubernetes.Access) (*warm.Status, error)
	Release(ctx context.Context, name string) error
	Targets(context.Context) ([]string, error)
}

type reconciler struct {
	cfg     Config
	api     client.Client
	events  events.EventRecorder
	cluster Cluster
	states  sync.Map // *datasetState by types.NamespacedName
}

// datasetState is the in-memory state of a Dataset. Only its reconciliation uses it.
type datasetState struct {
	unverifiedSince time.Time // start of the current series of attempts without a result
	failingSince    time.Time // start of the current series of failed attempts
	token           token
}

// verified records an attempt that had a result.
func (s *datasetState) verified() {
	s.unverifiedSince = time.Time{}
	s.failingSince = time.Time{}
}

// unverified records an attempt without a result, and reports whether the previous result has expired.
func (s *datasetState) unverified(failed bool) (expired bool) {
	now := time.Now()
	s.unverifiedSince = cmp.Or(s.unverifiedSince, now)
	s.failingSince = cmp.Or(s.failingSince, now)
	if !failed {
		s.failingSince = time.Time{}
	}
	return now.Sub(s.unverifiedSince) >= pendingGrace || (failed && now.Sub(s.failingSince) >= unreachableGrace)
}

// Setup adds the Dataset controller to a manager that was created with [ManagerOptions]. It returns
// the errors of controller-runtime's builder.
func Setup(mgr manager.Manager, cluster Cluster, cfg Config) error {
	r := &reconciler{
		cfg:     cfg,
		api:     mgr.GetClient(),
		events:  mgr.GetEventRecorder("shardwell-controller"),
		cluster: cluster,
	}
	orphans := func(ctx context.Context, queue workqueue.TypedRateLimitingInterface[reconcile.Request]) error {
		go wait.UntilWithContext(ctx, func(ctx context.Context) { r.findOrphans(ctx, queue.Add) }, cfg.VerifyInterval)
		return nil
	}
	return builder.ControllerManagedBy(mgr).
		For(&v1alpha1.Dataset{}, builder.WithPredicates(predicate.GenerationChangedPredicate{})).
		WatchesRawSource(source.Func(orphans)).
		WithOptions(controller.Options{
			MaxConcurrentReconciles: workers,
			RateLimiter: workqueue.NewTypedItemExponentialFailureRateLimiter[reconcile.Request](time.Second,
				cfg.VerifyInterval),
		}).
		Complete(r)
}

// findOrphans enqueues the deleted Datasets that still have a reservation or node labels. It takes
// the place of a finalizer, which would block deletion while the controller is down.
func (r *reconciler) findOrphans(ctx context.Context, enqueue func(reconcile.Request)) {
	reserved, reservedErr := r.cluster.Targets(ctx)
	labeled, labeledErr := r.labeledDatasets(ctx)
	if err := errors.Join(reservedErr, labeledErr); err != nil && ctx.Err() == nil {
		log.FromContext(ctx).Error(err, "cannot check for deleted Datasets")
	}
	for _, name := range slices.Concat(reserved, labeled) {
		var req reconcile.Request
		req.Namespace, req.Name, _ = strings.Cut(name, "/")
		if len(validation.IsDNS1123Subdomain(req.Name)) > 0 { // a running `shardwell warm DIR`, which is no Dataset
			continue
		}
		if apierrors.IsNotFound(r.api.Get(ctx, req.NamespacedName, &v1alpha1.Dataset{})) {
			enqueue(req)
		}
	}
}

// Reconcile sends a Dataset to the nodes and copies the status that they report into the resource.
func (r *reconciler) Reconcile(ctx context.Context, req reconcile.Request) (reconcile.Result, error) {
	var stored v1alpha1.Dataset
	if err := r.api.Get(ctx, req.NamespacedName, &stored); apierrors.IsNotFound(err) {
		r.states.Delete(req.NamespacedName)
		return reconcile.Result{}, r.release(ctx, req.NamespacedName)
	} else if err != nil {
		return reconcile.Result{}, err
	}
	ds := stored.DeepCopy()
	next, syncErr := r.sync(ctx, ds)
	switch err := r.saveStatus(ctx, &stored, ds); {
	case apierrors.IsConflict(err), apierrors.IsNotFound(err): // the cache is behind
		next = 0
	case err != nil || syncErr != nil:
		return reconcile.Result{}, errors.Join(syncErr, err)
	}
	return reconcile.Result{RequeueAfter: wait.Jitter(min(max(next, pollInterval), r.cfg.VerifyInterval), jitter)}, nil
}

func (r *reconciler) release(ctx context.Context, name types.NamespacedName) error {
	return errors.Join(r.cluster.Release(ctx, name.String()), r.setLabels(ctx, name, nil))
}

// sync updates ds.Status and returns the time until the next call is useful.
func (r *reconciler) sync(ctx context.Context, ds *v1alpha1.Dataset) (time.Duration, error) {
	name := client.ObjectKeyFromObject(ds)
	value, _ := r.states.LoadOrStore(name, new(datasetState))
	state := value.(*datasetState)
	status, err := r.syncTarget(ctx, ds, state)
	if rejected, ok := errors.AsType[*rejection](err); ok {
		// The delay grows with the age, because a Secret often arrives just after its Dataset.
		state.verified()
		setRejected(ds, rejected)
		return time.Since(ds.CreationTimestamp.Time), r.release(ctx, name)
	}
	if err != nil || status.Phase == warm.PhasePending {
		expired := state.unverified(err != nil)
		if expired || ds.Status.ObservedGeneration != ds.Generation {
			setUnverified(ds, err)
		}
		return 0, err
	}
	state.verified()
	if status.Phase == warm.PhaseRestarting && wasReady(ds, status) {
		return status.NextSync.AsDuration(), nil // restarting nodes keep their copies, and so their labels
	}
	setVerified(ds, status)
	if r.cfg.LabelNodes && ds.Spec.Warm.EveryNode {
		ds.Status.NodeLabel = nodeLabel(name)
	}
	return status.NextSync.AsDuration(), r.setLabels(ctx, name, status.FullCopies)
}

func (r *reconciler) syncTarget(
	ctx context.Context, ds *v1alpha1.Dataset, state *datasetState,
) (*warm.Status, error) {
	limit, ok := r.cfg.Limits[ds.Namespace]
	if !ok {
		limit = r.cfg.Limits["*"]
	}
	if limit == 0 {
		return nil, rejectf(warm.PhaseLimitExceeded,
			"namespace %q has no cache space for Datasets: %s", ds.Namespace, limitHint)
	}
	if err := r.checkCount(ctx, ds); err != nil {
		return nil, err
	}
	access, err := r.admit(ctx, ds, &state.token)
	if err != nil {
		return nil, err
	}
	policy := ds.Spec.Warm
	nodes, err := r.selectNodes(ctx, policy.NodeSelector)
	if err != nil {
		return nil, err
	}
	return r.cluster.Sync(ctx, &warm.Target{
		Name:     client.ObjectKeyFromObject(ds).String(),
		Revision: fmt.Sprintf("%s/%d/%s", ds.UID, ds.Generation, fingerprint(access)),
		Replicas: int64(policy.Replicas), EveryNode: policy.EveryNode, Nodes: nodes, Pin: policy.Pin,
		RefreshInterval: durationpb.New(policy.RefreshInterval.Duration), LimitBytes: limit,
	}, access)
}
