package csi

import (
	"errors"
	"os"
	"syscall"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/internal/tenant"
)

// SEMANTICS V5: A volume without its own credentials is refused unless the administrator has allowed the volume's
// namespace to read the URI. A writable volume needs the administrator's permission to write there.
func TestNodeWriteRules(t *testing.T) {
	policy := tenant.Policy{NodeIdentity: []string{"*=*"}, NodeWrites: []string{"team=s3://data/run", "other=*"}}
	for uri, want := range map[string]codes.Code{
		"s3://data/run/1": codes.OK, "s3://data": codes.PermissionDenied,
		"s3://data/run2": codes.PermissionDenied, "file:///lustre": codes.PermissionDenied,
	} {
		for _, attributes := range []map[string]string{{"writable": "true"}, {"writable": "1"}, {"mountOptions": "writable"}} {
			attributes["uri"] = uri
			s, _ := fakeDriver(t, newFake(), policy)
			req := inline("a", s.at("a"), attributes)
			req.Readonly = false
			if _, err := s.NodePublishVolume(t.Context(), req); status.Code(err) != want {
				t.Errorf("%v: error = %v, want %v", attributes, err, want)
			}
		}
	}
}

func TestWritableVolume(t *testing.T) {
	m := newMachine(t, map[string]string{"a.txt": "hello"})
	conn, _ := m.driver(func(c *Config) { c.Policy.NodeWrites = []string{"team=s3://data"} })
	for _, tt := range []struct {
		id, options string
		readOnly    bool
		want        error
	}{
		{"writable", "writable", false, nil},
		{"default", "", false, syscall.EROFS},
		{"option", "writable,ro", false, syscall.EROFS},
		{"field", "writable", true, syscall.EROFS},
	} {
		target := m.target(tt.id, "data")
		req := inline(tt.id, target, map[string]string{"bucketName": "data", "mountOptions": tt.options})
		req.Readonly = tt.readOnly
		publish(t, conn, req)
		defer unpublish(t, conn, tt.id, target)
		if err := os.WriteFile(target+"/a.txt", []byte(tt.id), 0o644); !errors.Is(err, tt.want) {
			t.Errorf("%s: write error = %v, want %v", tt.id, err, tt.want)
		}
		if data, err := os.ReadFile(target + "/a.txt"); string(data) != "writable" {
			t.Errorf("%s: read %q, %v", tt.id, data, err)
		}
	}
}

// Pods can use one PersistentVolume for writing and for reading.
func TestDurabilityAttribute(t *testing.T) {
	for readOnly, want := range map[bool]string{false: "peer", true: ""} {
		req := inline("a", "/a", map[string]string{"uri": "s3://data/run", "writable": "true", "durability": "peer"})
		req.Readonly = readOnly
		spec, err := parsePublish(req, "/a", tenant.Policy{NodeIdentity: []string{"*=*"}, NodeWrites: []string{"*=*"}})
		if err != nil || spec.options["durability"] != want {
			t.Errorf("readOnly = %t: options = %v, %v; want the durability %q", readOnly, spec.options, err, want)
		}
	}
}

func TestPatternAttributes(t *testing.T) {
	for readOnly, want := range map[bool]string{false: "*.a, *.b|*.c:*.d", true: "|"} {
		req := inline("a", "/a", map[string]string{"uri": "s3://data/run", "writable": "true",
			"atomicFiles": "*.a, *.b", "mountOptions": "lazy-appends=*.c:*.d,uid=1"})
		req.Readonly = readOnly
		spec, err := parsePublish(req, "/a", tenant.Policy{NodeIdentity: []string{"*=*"}, NodeWrites: []string{"*=*"}})
		if got := spec.options["atomicFiles"] + "|" + spec.options["lazyAppends"]; err != nil || got != want {
			t.Errorf("readOnly = %t: got %q, %v; want %q", readOnly, got, err, want)
		}
	}
}
