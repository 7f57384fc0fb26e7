package csi

import (
	"encoding/pem"
	"net/http/httptest"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/internal/tenant"
)

func TestNamespaceAllowLists(t *testing.T) {
	server := httptest.NewTLSServer(nil)
	server.Close()
	withCA := withKeys("a", "/a", "key", "secret")
	withCA.Secrets[secretEndpoint] = server.URL
	withCA.Secrets[secretCA] = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
	writable := withKeys("a", "/a", "key", "secret")
	writable.Readonly, writable.VolumeContext["writable"] = false, "true"
	for _, tt := range []struct {
		list []string
		want codes.Code
	}{
		{nil, codes.PermissionDenied},
		{[]string{"other"}, codes.PermissionDenied},
		{[]string{"other", "team"}, codes.OK},
		{[]string{"*"}, codes.OK},
	} {
		if _, err := parsePublish(writable, "/a", tenant.Policy{Writable: tt.list}); status.Code(ToStatus(err)) != tt.want {
			t.Errorf("Writable = %q: error = %v, want %v", tt.list, err, tt.want)
		}
		if _, err := parsePublish(withCA, "/a", tenant.Policy{NodeEndpoint: server.URL, CustomCA: tt.list}); status.Code(ToStatus(err)) != tt.want {
			t.Errorf("CustomCA = %q: error = %v, want %v", tt.list, err, tt.want)
		}
	}
	for _, p := range []tenant.Policy{{Writable: []string{"team=*"}}, {CustomCA: []string{""}}} {
		if p.Validate() == nil {
			t.Errorf("%+v is valid, want an error", p)
		}
	}
}

func TestWildcardEndpointRequiresTLS(t *testing.T) {
	for endpoint, valid := range map[string]bool{"HTTP://*.example.com": false, "https://*.example.com": true, "http://minio": true} {
		if err := (tenant.Policy{AllowEndpoints: []string{endpoint}}).Validate(); (err == nil) != valid {
			t.Errorf("%s: error = %v", endpoint, err)
		}
	}
}
