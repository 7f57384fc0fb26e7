// Package kube is a minimal Kubernetes API client that reads a node's topology labels and removes
// its startup taint.
//
// Reading labels requires permission to get nodes. Removing the taint also requires permission to
// patch nodes and get csinodes.
package kube

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Limits for one API request.
const (
	callTimeout      = 10 * time.Second
	maxResponseBytes = 8 << 20 // a Node's image list can take several megabytes
	maxTokenBytes    = 64 << 10
)

// ErrNotInCluster indicates that the in-cluster configuration is missing or invalid.
var ErrNotInCluster = errors.New("not in a Pod with a service account")

// A Client calls the API server as the Pod's service account. It is safe for concurrent use. Each
// request times out after 10 seconds.
type Client struct {
	server string // URL without a path
	dir    string // contains token and ca.crt
	http   *http.Client
}

// InCluster returns a client configured by KUBERNETES_SERVICE_HOST, KUBERNETES_SERVICE_PORT and the
// service account files in dir. An empty dir selects the standard mount. Errors wrap
// [ErrNotInCluster].
func InCluster(dir string) (*Client, error) {
	if dir == "" {
		dir = "/var/run/secrets/kubernetes.io/serviceaccount"
	}
	host, port := os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")
	if host == "" || port == "" {
		return nil, fmt.Errorf("%w: KUBERNETES_SERVICE_HOST is not set", ErrNotInCluster)
	}
	pem, err := os.ReadFile(filepath.Join(dir, "ca.crt"))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotInCluster, err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%w: no certificate in %s", ErrNotInCluster, filepath.Join(dir, "ca.crt"))
	}
	return &Client{
		server: "https://" + net.JoinHostPort(host, port), dir: dir,
		http: &http.Client{Timeout: callTimeout, Transport: &http.Transport{
			TLSClientConfig: &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}, MaxIdleConns: 1, IdleConnTimeout: time.Minute,
		}},
	}, nil
}

// A StatusError is an unsuccessful API response.
type StatusError struct {
	Code    int // HTTP status code
	Message string
}

func (e *StatusError) Error() string { return fmt.Sprintf("%s (HTTP %d)", e.Message, e.Code) }

// isPermanent reports whether err is a response that should not be retried.
func isPermanent(err error) bool {
	var s *StatusError
	return errors.As(err, &s) && (s.Code == http.StatusUnauthorized || s.Code == http.StatusForbidden || s.Code == http.StatusNotFound)
}

// call sends a request and decodes the response into out. It reads the token each time because the
// kubelet rotates it.
func (c *Client) call(ctx context.Context, method, path, contentType string, body []byte, out any) error {
	token, err := readToken(filepath.Join(c.dir, "token"))
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, method, c.server+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	req.Header.Set("Accept", "application/json")
	req.Header.Set("User-Agent", "shardwell")
	if contentType != "" {
		req.Header.Set("Content-Type", contentType)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes+1))
	if err != nil {
		return err
	}
	if resp.StatusCode/100 != 2 {
		var status struct{ Message string }
		if json.Unmarshal(text, &status) != nil || status.Message == "" {
			status.Message = http.StatusText(resp.StatusCode)
		}
		return &StatusError{resp.StatusCode, status.Message}
	}
	if len(text) > maxResponseBytes {
		return fmt.Errorf("response exceeds %d bytes", maxResponseBytes)
	}
	return json.Unmarshal(text, out)
}

func readToken(name string) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, maxTokenBytes))
}

// node is a subset of the Node resource.
type node struct {
	Metadata struct {
		Labels map[string]string `json:"labels"`
	} `json:"metadata"`
	Spec struct {
		// Taints remain encoded so that a patch preserves unknown fields.
		Taints []json.RawMessage `json:"taints"`
	} `json:"spec"`
}

func nodePath(name string) string { return "/api/v1/nodes/" + url.PathEscape(name) }

// Labels returns the labels of the named node.
func (c *Client) Labels(ctx context.Context, name string) (map[string]string, error) {
	var n node
	if err := c.call(ctx, http.MethodGet, nodePath(name), "", nil, &n); err != nil {
		return nil, fmt.Errorf("get labels of node %s: %w", name, err)
	}
	return n.Metadata.Labels, nil
}

// Registered reports whether a CSI driver is registered with the named node's kubelet.
func (c *Client) Registered(ctx context.Context, name, driver string) (bool, error) {
	var n struct {
		Spec struct {
			Drivers []struct{ Name string }
		}
	}
	err := c.call(ctx, http.MethodGet, "/apis/storage.k8s.io/v1/csinodes/"+url.PathEscape(name), "", nil, &n)
	var status *StatusError
	if errors.As(err, &status) && status.Code == http.StatusNotFound {
		return false, nil // the kubelet has not created the CSINode yet
	}
	if err != nil {
		return false, fmt.Errorf("get CSI drivers of node %s: %w", name, err)
	}
	return slices.ContainsFunc(n.Spec.Drivers, func(d struct{ Name string }) bool { return d.Name == driver }), nil
}

// RemoveTaint removes all taints with the given key from a node and reports whether there were any.
// It returns a retryable error if the taints change concurrently.
func (c *Client) RemoveTaint(ctx context.Context, name, key string) (removed bool, err error) {
	var n node
	if err := c.call(ctx, http.MethodGet, nodePath(name), "", nil, &n); err != nil {
		return false, fmt.Errorf("read taints of node %s: %w", name, err)
	}
	kept := []json.RawMessage{}
	for _, raw := range n.Spec.Taints {
		var t struct{ Key string }
		if err := json.Unmarshal(raw, &t); err != nil {
			return false, fmt.Errorf("read taints of node %s: %w", name, err)
		}
		if t.Key != key {
			kept = append(kept, raw)
		}
	}
	if len(kept) == len(n.Spec.Taints) {
		return false, nil
	}
	type step struct {
		Op    string            `json:"op"`
		Path  string            `json:"path"`
		Value []json.RawMessage `json:"value"`
	}
	// The test operation (RFC 6902, section 4.6) detects concurrent changes.
	patch, err := json.Marshal([]step{{"test", "/spec/taints", n.Spec.Taints}, {"replace", "/spec/taints", kept}})
	if err != nil {
		return false, err
	}
	if err := c.call(ctx, http.MethodPatch, nodePath(name), "application/json-patch+json", patch, &n); err != nil {
		return false, fmt.Errorf("remove taint %s from node %s: %w", key, name, err)
	}
	return true, nil
}
