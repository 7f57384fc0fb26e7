package csi

import (
	"strings"
	"testing"

	"github.com/shardwell/shardwell/internal/tenant"
)

const bucketInfo = `{"metadata": {"name": "bc-1"}, "spec": {"bucketName": "bc-1", "authenticationType": "KEY",
	"secretS3": {"endpoint": "s3.example.com", "region": "eu", "accessKeyID": "id", "accessSecretKey": "hidden"},
	"secretAzure": null, "protocols": ["s3"]}}`

var cosiPolicy = tenant.Policy{AllowEndpoints: []string{"https://s3.example.com"}}

func cosiSecret(addressing string) map[string]string {
	return map[string]string{
		"COSI_PROTOCOL": "S3", "COSI_S3_BUCKET_ID": "bc-1", "COSI_S3_ENDPOINT": "https://s3.example.com/", "COSI_S3_REGION": "eu",
		"COSI_S3_ADDRESSING_STYLE": addressing, "COSI_S3_ACCESS_KEY_ID": "id", "COSI_S3_ACCESS_SECRET_KEY": "hidden",
	}
}

func TestCOSISecrets(t *testing.T) {
	for name, tt := range map[string]struct {
		secret     map[string]string
		addressing string
	}{
		"v1alpha1": {map[string]string{"BucketInfo": bucketInfo}, ""},
		"path":     {cosiSecret("Path"), "path"},
		"virtual":  {cosiSecret("virtual"), ""},
	} {
		req := inline("a", "/a", map[string]string{"prefix": "train"})
		req.Secrets = tt.secret
		spec, err := parsePublish(req, "/a", cosiPolicy)
		c, o := spec.access.credentials, spec.options
		got := strings.Join([]string{spec.uri, c.AccessKey, c.SecretKey, o["endpoint"], o["region"], o["addressing"]}, " ")
		if want := "s3://bc-1/train/ id hidden https://s3.example.com eu " + tt.addressing; err != nil || got != want {
			t.Errorf("%s: got %q, %v; want %q", name, got, err, want)
		}
		if a, err := Admit(cosiPolicy, "team", map[string]string{"uri": "s3://other/x"}, tt.secret); err != nil || a.URI != "s3://other/x/" {
			t.Errorf("%s with a URI: got %q, %v", name, a.URI, err)
		}
	}
}

func TestInvalidCOSISecrets(t *testing.T) {
	for _, tt := range []struct{ key, value, want string }{
		{"COSI_S3_ENDPOINT", "http://169.254.169.254", "is not allowed"},
		{"COSI_S3_BUCKET_ID", "a/../b", "not a bucket name"},
		{"COSI_S3_BUCKET_ID", "", "set uri"},
		{"COSI_S3_REGION", "evil.com/", "may contain only"},
		{"COSI_S3_ACCESS_KEY_ID", "", "no S3 keys"},
		{"COSI_CERTIFICATE_AUTHORITY", "text", "no PEM certificate"},
	} {
		secret := cosiSecret("path")
		secret[tt.key] = tt.value
		if _, err := Admit(cosiPolicy, "team", nil, secret); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s=%q: error = %v, want %q", tt.key, tt.value, err, tt.want)
		}
	}
}

// No document may select the node's identity or an endpoint that is not allowed.
func FuzzBucketInfo(f *testing.F) {
	for _, seed := range []string{bucketInfo, bucketInfo[:150], strings.ReplaceAll(bucketInfo, "example", "other"), "null", ""} {
		f.Add(seed)
	}
	policy := cosiPolicy
	policy.NodeIdentity = []string{"*=*"}
	f.Fuzz(func(t *testing.T, document string) {
		a, err := Admit(policy, "team", map[string]string{"uri": "s3://data/"}, map[string]string{"BucketInfo": document})
		if endpoint := a.Options["endpoint"]; err == nil && (!a.Credentials.Given() || (endpoint != "" && endpoint != policy.AllowEndpoints[0])) {
			t.Errorf("admitted %+v", a)
		}
	})
}
