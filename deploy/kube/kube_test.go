package kube

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
)

// fakeAPI is an in-memory API server with one node.
type fakeAPI struct {
	mu       sync.Mutex
	labels   map[string]string
	taints   []map[string]string
	drivers  []string
	status   int                     // if nonzero, the status of every response
	before   func(r *http.Request)   // called before each response
	requests []string                // methods and paths
	fail     func(*http.Request) int // returns an error status, or 0
}

func (a *fakeAPI) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	a.ServeHTTP(w, r)
	return w.Result(), nil
}

func (a *fakeAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.before != nil {
		a.before(r)
	}
	a.requests = append(a.requests, r.Method+" "+r.URL.Path)
	w.Header().Set("Content-Type", "application/json")
	status := a.status
	if a.fail != nil && status == 0 {
		status = a.fail(r)
	}
	switch {
	case status != 0:
		w.WriteHeader(status)
		_ = json.NewEncoder(w).Encode(map[string]string{"message": "no"})
	case r.URL.Path == "/api/v1/nodes/n1" && r.Method == http.MethodPatch:
		a.patch(w, r)
	case r.URL.Path == "/api/v1/nodes/n1":
		_ = json.NewEncoder(w).Encode(map[string]any{
			"kind": "Node", "metadata": map[string]any{"labels": a.labels}, "spec": map[string]any{"taints": a.taints},
		})
	case r.URL.Path == "/apis/storage.k8s.io/v1/csinodes/n1" && a.drivers != nil:
		var list []map[string]string
		for _, d := range a.drivers {
			list = append(list, map[string]string{"name": d})
		}
		_ = json.NewEncoder(w).Encode(map[string]any{"kind": "CSINode", "spec": map[string]any{"drivers": list}})
	case r.URL.Path == "/apis/shardwell.io/v1alpha1/namespaces/team/datasets/images":
		_, _ = io.WriteString(w, `{"kind": "Dataset", "spec": {"source": {"uri": "s3://data/"}, "warm": {"refreshInterval": "1h"}}}`)
	default:
		w.WriteHeader(http.StatusNotFound)
	}
}

// patch applies the test and replace operations that RemoveTaint sends.
func (a *fakeAPI) patch(w http.ResponseWriter, r *http.Request) {
	var steps []struct {
		Op, Path string
		Value    []map[string]string
	}
	body, _ := io.ReadAll(r.Body)
	if json.Unmarshal(body, &steps) != nil || len(steps) != 2 || steps[0].Op != "test" || steps[1].Op != "replace" ||
		r.Header.Get("Content-Type") != "application/json-patch+json" {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	have, _ := json.Marshal(a.taints)
	want, _ := json.Marshal(steps[0].Value)
	if string(have) != string(want) {
		w.WriteHeader(http.StatusUnprocessableEntity)
		_ = json.NewEncoder(w).Encode(map[string]string{"message": "the test failed"})
		return
	}
	a.taints = steps[1].Value
	_, _ = w.Write([]byte(`{"kind": "Node"}`))
}

func (a *fakeAPI) client(t *testing.T) *Client {
	t.Helper()
	return &Client{api: dynamic.NewForConfigOrDie(&rest.Config{Host: "http://api", Transport: a, QPS: -1})}
}

func taint(key, value string) map[string]string {
	return map[string]string{"effect": "NoSchedule", "key": key, "value": value}
}

var discardLog = slog.New(slog.DiscardHandler)

func TestRemoveTaintPreservesOthers(t *testing.T) {
	a := &fakeAPI{taints: []map[string]string{taint("a", "1"), taint(StartupTaint, ""), taint("b", "2"), taint(StartupTaint, "x")}}
	c := a.client(t)
	removed, err := c.RemoveTaint(t.Context(), "n1", StartupTaint)
	if err != nil || !removed {
		t.Fatal(removed, err)
	}
	if len(a.taints) != 2 || a.taints[0]["key"] != "a" || a.taints[1]["value"] != "2" {
		t.Errorf("unexpected taints %v", a.taints)
	}
	if removed, err := c.RemoveTaint(t.Context(), "n1", StartupTaint); err != nil || removed {
		t.Error("second RemoveTaint: want false and no error, got error", err)
	}
	if n := len(a.requests); n != 3 || a.requests[2] != "GET /api/v1/nodes/n1" {
		t.Errorf("requests = %v", a.requests)
	}
}

func TestRemoveTaintConflict(t *testing.T) {
	a := &fakeAPI{taints: []map[string]string{taint(StartupTaint, "")}}
	a.before = func(r *http.Request) {
		if r.Method == http.MethodPatch {
			a.taints = append(a.taints, taint("late", ""))
		}
	}
	if _, err := a.client(t).RemoveTaint(t.Context(), "n1", StartupTaint); err == nil || isPermanent(err) {
		t.Error("unexpected error:", err)
	}
	if len(a.taints) != 2 {
		t.Errorf("unexpected taints %v", a.taints)
	}
}

// The taint remains until the daemon is ready and the driver is registered.
func TestUntaintWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &fakeAPI{taints: []map[string]string{taint(StartupTaint, "")}}
		start := time.Now()
		ready := func(context.Context) error {
			if time.Since(start) < 10*time.Second {
				return errors.New("not yet")
			}
			return nil
		}
		a.before = func(*http.Request) {
			switch since := time.Since(start); {
			case since < 10*time.Second:
				t.Errorf("unexpected API request after %v", since)
			case since > 200*time.Second:
				a.drivers = []string{"other", "d"}
			case since > 100*time.Second:
				a.drivers = []string{"other"}
			}
		}
		a.fail = func(*http.Request) int {
			if time.Since(start) < 30*time.Second {
				return http.StatusInternalServerError
			}
			return 0
		}
		if err := Untaint(t.Context(), a.client(t), "n1", "d", ready, discardLog); err != nil {
			t.Fatal(err)
		}
		if since := time.Since(start); since < 200*time.Second || len(a.taints) != 0 {
			t.Errorf("unexpected taints %v after %v", a.taints, since)
		}
	})
}

// Untaint returns on cancellation and on permanent errors.
func TestUntaintStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cause := errors.New("stopped")
		ctx, cancel := context.WithCancelCause(t.Context())
		time.AfterFunc(time.Hour, func() { cancel(cause) })
		never := func(context.Context) error { return errors.New("never ready") }
		if err := Untaint(ctx, (&fakeAPI{}).client(t), "n1", "d", never, discardLog); !errors.Is(err, cause) {
			t.Error("unexpected error:", err)
		}
		at := time.Now()
		forbidden := &fakeAPI{status: http.StatusForbidden}
		ready := func(context.Context) error { return nil }
		if err := Untaint(t.Context(), forbidden.client(t), "n1", "d", ready, discardLog); err != nil || time.Since(at) > 0 {
			t.Error("want an immediate nil result when forbidden, got", err, time.Since(at))
		}
	})
}

func TestWriteConfig(t *testing.T) {
	labels := map[string]string{"zone": "eu-1a", "rack": "true", "other": "x"}
	for _, c := range []struct {
		name, in, want string
		topology       Topology
		api            *fakeAPI
	}{
		{"both", "memory: 8Gi", "memory: 8Gi\nzone: eu-1a\nrack: \"true\"\n", Topology{"zone", "rack"}, &fakeAPI{labels: labels}},
		{"zone only", "memory: 8Gi\n", "memory: 8Gi\nzone: eu-1a\n", Topology{"zone", ""}, &fakeAPI{labels: labels}},
		{"missing label", "", "rack: \"true\"\n", Topology{"region", "rack"}, &fakeAPI{labels: labels}},
		{"well-known", "", "zone: z\nrack: nn-4\n", Topology{"zone", AutoLabel}, &fakeAPI{labels: map[string]string{
			"zone": "z", "topology.k8s.aws/network-node-layer-3": "nn-3", "topology.k8s.aws/network-node-layer-4": "nn-4",
		}}},
		{"none well-known", "", "", Topology{"", AutoLabel}, &fakeAPI{labels: labels}},
		{"forbidden", "memory: 8Gi\n", "memory: 8Gi\nzone: '@last'\n", Topology{"zone", "rack"}, &fakeAPI{status: http.StatusForbidden}},
		{"forbidden without zones", "", "", Topology{"", "rack"}, &fakeAPI{status: http.StatusForbidden}},
		{"unavailable", "a: b\n", "a: b\nzone: '@last'\n", Topology{"zone", "rack"}, &fakeAPI{status: http.StatusServiceUnavailable}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir := t.TempDir()
				in, out := filepath.Join(dir, "in"), filepath.Join(dir, "out")
				if err := os.WriteFile(in, []byte(c.in), 0o600); err != nil {
					t.Fatal(err)
				}
				at := time.Now()
				if err := c.topology.WriteConfig(t.Context(), c.api.client(t), "n1", in, out, 30*time.Second, discardLog); err != nil {
					t.Fatal(err)
				}
				if got, err := os.ReadFile(out); err != nil || string(got) != c.want {
					t.Errorf("got %q, %v", got, err)
				}
				if waited := time.Since(at); waited > 30*time.Second || (waited > 0 && c.api.status != http.StatusServiceUnavailable) {
					t.Errorf("waited %v", waited)
				}
				if left, _ := filepath.Glob(filepath.Join(dir, ".*")); len(left) > 0 {
					t.Errorf("temporary files remain: %v", left)
				}
			})
		})
	}
}

func TestWriteConfigErrors(t *testing.T) {
	dir := t.TempDir()
	in := filepath.Join(dir, "in")
	if err := os.WriteFile(in, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	long := &fakeAPI{labels: map[string]string{"zone": strings.Repeat("z", 64)}}
	err := Topology{ZoneLabel: "zone"}.WriteConfig(t.Context(), long.client(t), "n1", in, filepath.Join(dir, "out"), time.Second, discardLog)
	if err == nil || !strings.Contains(err.Error(), "label zone of node n1 is longer") {
		t.Error("unexpected error:", err)
	}
	err = Topology{}.WriteConfig(t.Context(), long.client(t), "n1", filepath.Join(dir, "none"), filepath.Join(dir, "out"), time.Second, discardLog)
	if !errors.Is(err, os.ErrNotExist) {
		t.Error("unexpected error:", err)
	}
}

func TestDataset(t *testing.T) {
	c := (&fakeAPI{}).client(t)
	if ds, err := c.Dataset(t.Context(), "team", "images"); err != nil || ds.Spec.Source.URI != "s3://data/" {
		t.Errorf("Dataset = %+v, %v", ds, err)
	}
	if _, err := c.Dataset(t.Context(), "other", "images"); !apierrors.IsNotFound(err) {
		t.Errorf("Dataset in another namespace: error = %v, want not found", err)
	}
}
