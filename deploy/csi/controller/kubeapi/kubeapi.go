// Package kubeapi connects the CSI controller to the Kubernetes API server.
//
// It keeps each record in a ConfigMap. It caches nothing, so that every replica sees the latest
// records and needs no permission to list Secrets.
package kubeapi

import (
	"context"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"

	"github.com/shardwell/shardwell/deploy/csi/controller"
)

const (
	recordLabel = "shardwell.io/record"
	recordKey   = "record.json"
)

// A Client implements [controller.Store] and [controller.Tenants].
type Client struct {
	typed   kubernetes.Interface
	dynamic dynamic.Interface
	records typedcorev1.ConfigMapInterface
}

// New returns a client that keeps records in namespace. It sends no requests. It fails only if
// client-go rejects cfg.
func New(cfg *rest.Config, namespace string) (*Client, error) {
	cfg = rest.CopyConfig(cfg)
	cfg.ContentType = "application/json"
	typed, err := kubernetes.NewForConfig(cfg)
	if err != nil {
		return nil, err
	}
	untyped, err := dynamic.NewForConfig(cfg)
	if err != nil {
		return nil, err
	}
	return &Client{typed, untyped, typed.CoreV1().ConfigMaps(namespace)}, nil
}

// Get implements [controller.Store].
func (c *Client) Get(ctx context.Context, id string) ([]byte, error) {
	m, err := c.records.Get(ctx, id, metav1.GetOptions{})
	if err != nil {
		return nil, translate(err)
	}
	return []byte(m.Data[recordKey]), nil
}

// Put implements [controller.Store].
func (c *Client) Put(ctx context.Context, id string, data []byte) error {
	m := &corev1.ConfigMap{
		Name: id, Labels: map[string]string{recordLabel: "true"},
		Data: map[string]string{recordKey: string(data)},
	}
	_, err := c.records.Update(ctx, m, metav1.UpdateOptions{})
	if apierrors.IsNotFound(err) {
		_, err = c.records.Create(ctx, m, metav1.CreateOptions{})
	}
	return err
}

// Delete implements [controller.Store].
func (c *Client) Delete(ctx context.Context, id string) error {
	if err := c.records.Delete(ctx, id, metav1.DeleteOptions{}); !apierrors.IsNotFound(err) {
		return err
	}
	return nil
}

// List implements [controller.Store].
func (c *Client) List(ctx context.Context, prefix string) (records [][]byte, err error) {
	list, err := c.records.List(ctx, metav1.ListOptions{LabelSelector: recordLabel})
	if err != nil {
		return nil, err
	}
	for _, m := range list.Items {
		if strings.HasPrefix(m.Name, prefix) {
			records = append(records, []byte(m.Data[recordKey]))
		}
	}
	return records, nil
}

func translate(err error) error {
	if apierrors.IsNotFound(err) {
		return controller.ErrNotFound
	}
	return err
}
