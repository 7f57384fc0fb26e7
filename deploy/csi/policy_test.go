package csi

import (
	"fmt"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/tenant"
)

// SEMANTICS V5: A volume without its own credentials is refused unless the administrator has allowed the volume's
// namespace to read the URI. A writable volume needs the administrator's permission to write there.
func TestNodeIdentityRules(t *testing.T) {
	rules := []string{"team=s3://data/team", "*=s3://public", "team=file:///lustre/team", "admin=*"}
	const ok, denied, invalid = codes.OK, codes.PermissionDenied, codes.InvalidArgument
	for _, tt := range []struct {
		namespace, uri string
		want           codes.Code
	}{
		{"team", "s3://data/team", ok},
		{"team", "s3://data/team/train/", ok},
		{"team", "file:///lustre/team", ok},
		{"other", "s3://public/x", ok},
		{"admin", "s3://private", ok},
		{"team", "s3://data", denied},
		{"team", "s3://data/team2", denied},
		{"team", "s3://public-not", denied},
		{"team", "file:///lustre", denied},
		{"team", "file:///lustre/team2", denied},
		{"other", "s3://data/team", denied},
		{"", "s3://data/team", denied},
		{"*", "s3://data/team", denied},
		{"team", "s3://data/team/../private", invalid},
		{"team", `s3://data/team/..\private`, invalid},
		{"team", "file:///lustre/team/../private", invalid},
	} {
		f := newFake()
		s, _ := fakeDriver(t, f, tenant.Policy{NodeIdentity: rules})
		_, err := s.NodePublishVolume(t.Context(), inline("a", s.at("a"), map[string]string{"uri": tt.uri, kubeNamespace: tt.namespace}))
		if status.Code(err) != tt.want || (err != nil && len(f.requests) > 0) {
			t.Errorf("%q, %s: error = %v after %d daemon calls, want %v", tt.namespace, tt.uri, err, len(f.requests), tt.want)
		}
	}
}

func TestNodeIdentityIsDeniedByDefault(t *testing.T) {
	for _, anonymous := range []string{"true", "false"} {
		_, err := parsePublish(inline("a", "/a", map[string]string{"bucketName": "private", "anonymous": anonymous}), "/a", tenant.Policy{})
		want := `add "team=s3://private/" to the chart value csi.config.allowNodeIdentity`
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("anonymous=%s: error = %v, want %s", anonymous, err, want)
		}
	}
}

func TestInvalidPolicy(t *testing.T) {
	for _, text := range []string{"", "team", "team=", "=*", "team-*=*", "s3://data", "team=data", "team=s3://data/*"} {
		if (tenant.Policy{NodeIdentity: []string{text}}).Validate() == nil {
			t.Errorf("rule %q was accepted", text)
		}
	}
	for _, text := range []string{"", "*", "https://*", "https://a.*.com", "s3.example.com", "https://example.com/bucket"} {
		if (tenant.Policy{AllowEndpoints: []string{text}}).Validate() == nil {
			t.Errorf("endpoint %q was accepted", text)
		}
	}
}

// SEMANTICS V4: A volume, including its Secret, must use the node's origin endpoint, unless the administrator has
// allowed another one. A volume that uses another endpoint cannot use the node's credentials.
func TestEndpointAllowList(t *testing.T) {
	policy := tenant.Policy{NodeIdentity: []string{"*=*"}, NodeEndpoint: "https://node.example",
		AllowEndpoints: []string{"http://10.1.2.3:9000", "https://*.cloud.example"}}
	allowed := []string{"https://NODE.example:443/", "http://10.1.2.3:9000", "https://a.b.cloud.example"}
	refused := []string{
		"http://node.example", "https://a.node.example", "http://10.1.2.3", "http://10.1.2.4:9000",
		"http://169.254.169.254", "http://localhost", "http://[::1]", "http://2130706433",
		"http://a.cloud.example", "https://a.cloud.example:444", "https://evilcloud.example", "https://*.cloud.example",
		"https://evil/.cloud.example", "https://evil#.cloud.example", "https://node.example@evil", "ftp://x", "/",
	}
	for i, endpoint := range append(allowed, refused...) {
		req := withKeys("a", "/a", "key", "secret")
		req.Secrets[secretEndpoint] = endpoint
		spec, err := parsePublish(req, "/a", policy)
		if (err == nil) != (i < len(allowed)) || (spec.options["refuseLocal"] == "true") != (i == 2) {
			t.Errorf("%s in a Secret: options = %v, error = %v", endpoint, spec.options, err)
		}
		req.Secrets, req.VolumeContext["endpoint"] = nil, endpoint
		if _, err := parsePublish(req, "/a", policy); (err == nil) != (i == 0) {
			t.Errorf("%s with the node's identity: error = %v", endpoint, err)
		}
	}
}

// Emptying a Secret must not make its mount send the node's credentials to the tenant's endpoint.
func TestRepublishCannotRedirectCredentials(t *testing.T) {
	for name, change := range map[string]func(map[string]string){
		"empty Secret": func(s map[string]string) { clear(s) },
		"no endpoint":  func(s map[string]string) { delete(s, secretEndpoint) },
		"new region":   func(s map[string]string) { s[secretRegion] = "eu-1" },
	} {
		f := newFake()
		s, _ := fakeDriver(t, f, tenant.Policy{AllowEndpoints: []string{"https://tenant.example"}})
		req := withKeys("a", s.at("a"), "key", "secret")
		req.Secrets[secretEndpoint] = "https://tenant.example"
		s.mustPublish(t, req)
		change(req.Secrets)
		if _, err := s.NodePublishVolume(t.Context(), req); status.Code(err) != codes.Unavailable || len(f.requests) != 1 {
			t.Errorf("%s: error = %v after %d daemon calls, want Unavailable after 1", name, err, len(f.requests))
		}
	}
}

// SEMANTICS V2: Volumes on one node share a FUSE mount only if they have the same namespace, dataset, credentials,
// consistency mode, file owner, group and permissions.
func TestNamespacesAreIsolated(t *testing.T) {
	s, _ := fakeDriver(t, newFake(), tenant.Policy{})
	limit := s.driver.volumes.maxNamespaceVolumes
	for _, namespace := range []string{"a", "b"} {
		for i := range limit + 1 {
			id, want := fmt.Sprint(namespace, i), codes.OK
			if i == limit {
				want = codes.ResourceExhausted
			}
			req := inline(id, s.at(id), map[string]string{"bucketName": "data", kubeNamespace: namespace})
			if _, err := s.NodePublishVolume(t.Context(), req); status.Code(err) != want {
				t.Errorf("volume %s: error = %v, want %v", id, err, want)
			}
		}
	}
	if n := s.daemonMounts(t); n != 2 {
		t.Errorf("%d daemon mounts, want one per namespace", n)
	}
}

func TestNoExecAppliesPerVolume(t *testing.T) {
	m := newMachine(t, map[string]string{"a.txt": "hello"})
	conn, _ := m.driver(nil)
	for _, flag := range []string{"noexec", "ro"} {
		target := m.target(flag, "data")
		publish(t, conn, inline(flag, target, map[string]string{"bucketName": "data", "mountOptions": flag}))
		defer unpublish(t, conn, flag, target)
		var st unix.Statfs_t
		if err := unix.Statfs(target, &st); err != nil || (st.Flags&unix.ST_NOEXEC != 0) != (flag == "noexec") {
			t.Errorf("%s: flags = %#x, %v", flag, st.Flags, err)
		}
	}
}

func TestMountRequestNamesTenant(t *testing.T) {
	rules := []string{"team=file:///fs/team/a", "team=file:///fs/team", "admin=file:///fs", "admin=*"}
	for namespace, dir := range map[string]string{"team": "/fs/team", "admin": ""} {
		f := newFake()
		s, _ := fakeDriver(t, f, tenant.Policy{NodeIdentity: rules})
		s.mustPublish(t, inline("a", s.at("a"), map[string]string{"uri": "file:///fs/team/a", kubeNamespace: namespace}))
		if got, want := f.requests[0].Tenant, (auth.Tenant{Name: "namespace/" + namespace, Dir: dir}); got != want {
			t.Errorf("tenant = %+v, want %+v", got, want)
		}
	}
}

func TestDaemonEnforcesRuleDirectory(t *testing.T) {
	m := newMachine(t, map[string]string{"a.txt": "hello"})
	conn, _ := m.driver(func(cfg *Config) { cfg.Policy.NodeIdentity = []string{"team=file:///fs/team"} })
	req := inline("a", m.target("a", "data"), map[string]string{"uri": "file:///fs/team"})
	_, err := csi.NewNodeClient(conn).NodePublishVolume(t.Context(), req)
	if want := "add /fs/team to the chart value origin.dirs"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("error = %v, want %s", err, want)
	}
}

func TestVolumeCannotSelectSubdomainOfEndpoint(t *testing.T) {
	for style, allowed := range map[string]bool{"auto": true, "path": true, "virtual": false, "Virtual": false, " virtual": false} {
		req := withKeys("a", "/a", "key", "secret")
		req.VolumeContext["addressing"] = style
		if _, err := parsePublish(req, "/a", tenant.Policy{}); (err == nil) != allowed {
			t.Errorf("addressing %q: error = %v", style, err)
		}
	}
}

// The option would make a node that was started with --anonymous use the credentials of its machine.
func TestVolumeCannotTurnAnonymousOff(t *testing.T) {
	req := inline("a", "/a", map[string]string{"bucketName": "data", "anonymous": "false"})
	spec, err := parsePublish(req, "/a", tenant.Policy{NodeIdentity: []string{"*=*"}})
	if err != nil || spec.options["anonymous"] != "" {
		t.Errorf("options = %v, error = %v", spec.options, err)
	}
}

func TestAdmitRequiresANamespace(t *testing.T) {
	policy := tenant.Policy{NodeIdentity: []string{"*=*"}}
	for namespace, valid := range map[string]bool{"team": true, "": false, "*": false, "a/b": false} {
		if _, err := Admit(policy, namespace, map[string]string{"uri": "s3://data"}, nil); (err == nil) != valid {
			t.Errorf("namespace %q: error = %v", namespace, err)
		}
	}
}
