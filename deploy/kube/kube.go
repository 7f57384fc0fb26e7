// Package kube makes the Kubernetes API requests of a node: it reads topology labels and Datasets,
// removes the startup taint, watches for the removal of the Node, and creates events for Pods.
//
// It uses client-go's dynamic client, because the typed clients would link every API group into
// the daemon.
package kube

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"

	"github.com/shardwell/shardwell/deploy/api/v1alpha1"
)

const callTimeout = 10 * time.Second

var (
	nodes    = schema.GroupVersionResource{Version: "v1", Resource: "nodes"}
	csiNodes = schema.GroupVersionResource{Group: "storage.k8s.io", Version: "v1", Resource: "csinodes"}
	datasets = v1alpha1.GroupVersion.WithResource("datasets")
)

// ErrNotInCluster indicates that the in-cluster configuration is missing or invalid.
var ErrNotInCluster = errors.New("not in a Pod with a service account")

// A Client calls the API server. It is safe for concurrent use.
type Client struct {
	api     *dynamic.DynamicClient
	watches *dynamic.DynamicClient // without a timeout
}

// InCluster returns a client that uses the Pod's service account. Requests time out after 10 seconds, except for
// watches. Errors wrap [ErrNotInCluster].
func InCluster() (*Client, error) {
	cfg, err := rest.InClusterConfig()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotInCluster, err)
	}
	cfg.Timeout, cfg.QPS = callTimeout, -1 // the kubelet paces the requests
	// A proxy in the daemon's environment is meant for the origin.
	cfg.Proxy = http.ProxyURL(nil)
	api, err := dynamic.NewForConfig(cfg)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotInCluster, err)
	}
	cfg.Timeout = 0
	watches, err := dynamic.NewForConfig(cfg)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotInCluster, err)
	}
	return &Client{api: api, watches: watches}, nil
}

// isPermanent reports whether err is a response that should not be retried.
func isPermanent(err error) bool {
	return apierrors.IsUnauthorized(err) || apierrors.IsForbidden(err) || apierrors.IsNotFound(err)
}

// Dataset returns the named Dataset. It returns the API server's error unchanged, so
// [apierrors.IsNotFound] identifies a missing one.
func (c *Client) Dataset(ctx context.Context, namespace, name string) (*v1alpha1.Dataset, error) {
	obj, err := c.api.Resource(datasets).Namespace(namespace).Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return nil, err
	}
	ds := new(v1alpha1.Dataset)
	return ds, runtime.DefaultUnstructuredConverter.FromUnstructured(obj.Object, ds)
}

// Labels returns the labels of the named node. Errors from the API server, including NotFound, are wrapped.
func (c *Client) Labels(ctx context.Context, name string) (map[string]string, error) {
	node, err := c.api.Resource(nodes).Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return nil, fmt.Errorf("get labels of node %s: %w", name, err)
	}
	return node.GetLabels(), nil
}

// Registered reports whether a CSI driver is registered with the named node's kubelet. It returns false if the CSINode
// object does not exist. Other errors from the API server are wrapped.
func (c *Client) Registered(ctx context.Context, name, driver string) (bool, error) {
	node, err := c.api.Resource(csiNodes).Get(ctx, name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return false, nil // the kubelet has not created the CSINode yet
	}
	if err != nil {
		return false, fmt.Errorf("get CSI drivers of node %s: %w", name, err)
	}
	drivers, _, _ := unstructured.NestedSlice(node.Object, "spec", "drivers") // an error means null
	return slices.ContainsFunc(drivers, hasField("name", driver)), nil
}

// RemoveTaint removes all taints with the given key from a node and reports whether there were any.
// It returns a retryable error if the taints change concurrently.
func (c *Client) RemoveTaint(ctx context.Context, name, key string) (removed bool, err error) {
	node, err := c.api.Resource(nodes).Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return false, fmt.Errorf("read taints of node %s: %w", name, err)
	}
	taints, _, _ := unstructured.NestedSlice(node.Object, "spec", "taints") // an error means null
	kept := slices.DeleteFunc(slices.Clone(taints), hasField("key", key))
	if len(kept) == len(taints) {
		return false, nil
	}
	// The test operation (RFC 6902, section 4.6) detects concurrent changes.
	patch, err := json.Marshal([]map[string]any{
		{"op": "test", "path": "/spec/taints", "value": taints},
		{"op": "replace", "path": "/spec/taints", "value": kept},
	})
	if err != nil {
		return false, err
	}
	if _, err := c.api.Resource(nodes).Patch(ctx, name, types.JSONPatchType, patch, metav1.PatchOptions{}); err != nil {
		return false, fmt.Errorf("remove taint %s from node %s: %w", key, name, err)
	}
	return true, nil
}

// hasField returns a predicate for JSON objects whose named field has the given value.
func hasField(name, value string) func(any) bool {
	return func(item any) bool {
		fields, _ := item.(map[string]any)
		return fields[name] == value
	}
}
