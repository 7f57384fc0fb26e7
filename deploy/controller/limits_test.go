package controller

import (
	"fmt"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/shardwell/shardwell/deploy/api/v1alpha1"
)

func TestNamespaceHasLimitedDatasets(t *testing.T) {
	f := newFixture(t, nil)
	create := func(namespace, name string) *v1alpha1.Dataset {
		ds := &v1alpha1.Dataset{Namespace: namespace, Name: name}
		f.expect("Create", f.api.Create(t.Context(), ds), nil)
		return ds
	}
	// All have the same creation time, so their names decide.
	for i := range maxNamespaceDatasets - 1 {
		create(testName.Namespace, fmt.Sprint("earlier", i))
	}
	create(testName.Namespace, "later")
	create("other", "earlier")
	f.reconcile("True/Cached")
	last := create(testName.Namespace, "earlier")
	f.reconcile("False/LimitExceeded")
	f.expect("targets", len(f.targets), 0)
	f.expect("Delete", f.api.Delete(t.Context(), last), nil)
	f.reconcile("True/Cached")
}

func TestOversizedSelectorIsNotCached(t *testing.T) {
	for names, want := range map[int]string{128: "True/Cached", 256: "False/InvalidConfiguration"} {
		f := newFixture(t, func(s *v1alpha1.DatasetSpec) {
			excluded := v1alpha1.Requirement{Key: "kubernetes.io/hostname", Operator: metav1.LabelSelectorOpNotIn}
			for i := range names {
				excluded.Values = append(excluded.Values, v1alpha1.LabelValue(fmt.Sprintf("%063d", i)))
			}
			ds := &v1alpha1.Dataset{Spec: *s}
			ds.Spec.Warm.NodeSelector = &v1alpha1.NodeSelector{MatchExpressions: []v1alpha1.Requirement{excluded}}
			for range 2 { // an informer may transform an object again
				ManagerOptions().Cache.DefaultTransform(ds)
			}
			*s = ds.Spec
		})
		cached := fmt.Sprint(f.reconcile(want).Spec.Warm.NodeSelector)
		f.expect("values are cached", strings.Contains(cached, "hostname"), names == 128)
	}
}
