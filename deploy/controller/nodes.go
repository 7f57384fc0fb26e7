package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/shardwell/shardwell/deploy/api/v1alpha1"
	"github.com/shardwell/shardwell/internal/dataset/warm"
)

// labelInfix separates the namespace and the name in the key of a Dataset's node label.
const labelInfix = ".dataset.shardwell.io/"

func nodeLabel(dataset types.NamespacedName) string {
	return dataset.Namespace + labelInfix + dataset.Name
}

// listNodes returns the cached metadata of the matching nodes. The caller must not modify it.
func (r *reconciler) listNodes(ctx context.Context, selector labels.Selector) ([]metav1.PartialObjectMetadata, error) {
	var list metav1.PartialObjectMetadataList
	list.SetGroupVersionKind(corev1.SchemeGroupVersion.WithKind("NodeList"))
	err := r.api.List(ctx, &list, client.MatchingLabelsSelector{Selector: selector}, client.UnsafeDisableDeepCopy)
	return list.Items, err
}

// selectNodes returns the sorted names of the nodes that match s, or nil if s is nil.
func (r *reconciler) selectNodes(ctx context.Context, s *v1alpha1.NodeSelector) (names []string, err error) {
	if s == nil {
		return nil, nil
	}
	if err := checkSelector(s); err != nil {
		return nil, err
	}
	selector, err := parseSelector(s)
	if err != nil {
		return nil, rejectf(reasonInvalid, "warm.nodeSelector: %v", err)
	}
	nodes, err := r.listNodes(ctx, selector)
	if err == nil && len(nodes) == 0 {
		return nil, rejectf(warm.PhaseNoNodes, "no node matches warm.nodeSelector")
	}
	for _, node := range nodes {
		names = append(names, node.Name)
	}
	slices.Sort(names)
	return names, err
}

func parseSelector(s *v1alpha1.NodeSelector) (labels.Selector, error) {
	var selector metav1.LabelSelector
	for key, value := range s.MatchLabels {
		metav1.AddLabelToSelector(&selector, key, string(value))
	}
	for _, e := range s.MatchExpressions {
		requirement := metav1.LabelSelectorRequirement{Key: e.Key, Operator: e.Operator}
		for _, value := range e.Values {
			requirement.Values = append(requirement.Values, string(value))
		}
		selector.MatchExpressions = append(selector.MatchExpressions, requirement)
	}
	return metav1.LabelSelectorAsSelector(&selector)
}

// setLabels puts a Dataset's label on the given nodes and removes it from all others.
func (r *reconciler) setLabels(ctx context.Context, dataset types.NamespacedName, nodes []string) error {
	if !r.cfg.LabelNodes {
		return nil
	}
	key := nodeLabel(dataset)
	unlabeled := sets.New(nodes...)
	labeled, err := r.listNodes(ctx, labels.SelectorFromSet(labels.Set{key: "true"}))
	if err != nil {
		return err
	}
	var errs []error
	patch := func(name, value string) {
		node := metav1.PartialObjectMetadata{Name: name}
		node.SetGroupVersionKind(corev1.SchemeGroupVersion.WithKind("Node"))
		body := fmt.Appendf(nil, `{"metadata":{"labels":{%q:%s}}}`, key, value)
		errs = append(errs, client.IgnoreNotFound(r.api.Patch(ctx, &node, client.RawPatch(types.MergePatchType, body))))
	}
	for _, node := range labeled {
		if !unlabeled.Has(node.Name) {
			patch(node.Name, "null")
		}
		unlabeled.Delete(node.Name)
	}
	for name := range unlabeled {
		patch(name, `"true"`)
	}
	return errors.Join(errs...)
}

// labeledDatasets returns NAMESPACE/NAME for each Dataset whose label is on some node.
func (r *reconciler) labeledDatasets(ctx context.Context) ([]string, error) {
	if !r.cfg.LabelNodes {
		return nil, nil
	}
	nodes, err := r.listNodes(ctx, labels.Everything())
	found := sets.New[string]()
	for _, node := range nodes {
		for key := range node.Labels {
			if namespace, name, ok := strings.Cut(key, labelInfix); ok {
				found.Insert(namespace + "/" + name)
			}
		}
	}
	return found.UnsortedList(), err
}
