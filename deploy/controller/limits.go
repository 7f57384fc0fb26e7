package controller

import (
	"cmp"
	"context"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/shardwell/shardwell/deploy/api/v1alpha1"
	"github.com/shardwell/shardwell/internal/dataset/warm"
)

const (
	// maxNamespaceDatasets equals a node's limit on the targets of one namespace, so the nodes accept every Dataset
	// that the controller accepts.
	maxNamespaceDatasets = 512
	// maxSelectorBytes bounds the cached copy of a node selector. It fits 128 label values of 63 bytes each. The schema
	// alone allows over 250 KiB.
	maxSelectorBytes = 12 << 10
	// stringHeaderBytes is the memory that a string needs besides its content.
	stringHeaderBytes = 16
	// oversizedKey is the only key of a cached selector that exceeded maxSelectorBytes. No label has
	// such a name.
	oversizedKey = "<oversized>"
)

// checkCount rejects ds unless it is among the oldest Datasets of its namespace. The order does not
// depend on the controller's state, so a restart or a new Dataset never displaces an accepted one.
func (r *reconciler) checkCount(ctx context.Context, ds *v1alpha1.Dataset) error {
	var list v1alpha1.DatasetList
	if err := r.api.List(ctx, &list, client.InNamespace(ds.Namespace), client.UnsafeDisableDeepCopy); err != nil {
		return err
	}
	older := 0
	for i := range list.Items {
		other := &list.Items[i]
		if cmp.Or(other.CreationTimestamp.Compare(ds.CreationTimestamp.Time), cmp.Compare(other.Name, ds.Name)) < 0 {
			older++
		}
	}
	if older >= maxNamespaceDatasets {
		return rejectf(warm.PhaseLimitExceeded, "namespace %q has more than %d Datasets: delete some",
			ds.Namespace, maxNamespaceDatasets)
	}
	return nil
}

// trimSelector replaces an oversized node selector by a placeholder that [checkSelector] rejects.
func trimSelector(ds *v1alpha1.Dataset) {
	s := ds.Spec.Warm.NodeSelector
	if s == nil {
		return
	}
	size := 0
	for key, value := range s.MatchLabels {
		size += 2*stringHeaderBytes + len(key) + len(value)
	}
	for _, e := range s.MatchExpressions {
		size += stringHeaderBytes + len(e.Key)
		for _, value := range e.Values {
			size += stringHeaderBytes + len(value)
		}
	}
	if size > maxSelectorBytes {
		placeholder := v1alpha1.Requirement{Key: oversizedKey, Operator: metav1.LabelSelectorOpExists}
		ds.Spec.Warm.NodeSelector = &v1alpha1.NodeSelector{MatchExpressions: []v1alpha1.Requirement{placeholder}}
	}
}

func checkSelector(s *v1alpha1.NodeSelector) error {
	if slices.ContainsFunc(s.MatchExpressions, func(e v1alpha1.Requirement) bool { return e.Key == oversizedKey }) {
		return rejectf(reasonInvalid, "warm.nodeSelector is larger than %d KiB: select the nodes by a shared label",
			maxSelectorBytes>>10)
	}
	return nil
}
