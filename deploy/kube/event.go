package kube

import (
	"context"
	"fmt"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

var podEvents = schema.GroupVersionResource{Version: "v1", Resource: "events"}

// A PodWarning is an event that `kubectl describe pod` shows.
type PodWarning struct {
	Namespace, Pod, UID string
	Component, Node     string // the source
	Reason, Message     string
}

// Warn creates a Warning event for the Pod that w names. Errors from the API server are wrapped.
func (c *Client) Warn(ctx context.Context, w PodWarning) error {
	now := time.Now().UTC().Format(time.RFC3339)
	event := &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "v1",
		"kind":       "Event",
		"metadata":   map[string]any{"generateName": w.Pod + "-"},
		"involvedObject": map[string]any{
			"apiVersion": "v1", "kind": "Pod", "namespace": w.Namespace, "name": w.Pod, "uid": w.UID,
		},
		"source":         map[string]any{"component": w.Component, "host": w.Node},
		"type":           "Warning",
		"reason":         w.Reason,
		"message":        w.Message,
		"firstTimestamp": now,
		"lastTimestamp":  now,
		"count":          int64(1),
	}}
	_, err := c.api.Resource(podEvents).Namespace(w.Namespace).Create(ctx, event, metav1.CreateOptions{})
	if err != nil {
		return fmt.Errorf("create an event for Pod %s/%s: %w", w.Namespace, w.Pod, err)
	}
	return nil
}
