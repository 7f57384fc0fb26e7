package csi

import (
	"fmt"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/internal/tenant"
)

func TestCloudVolumes(t *testing.T) {
	policy := tenant.Policy{
		NodeEndpoint:       "https://s3.example",
		NodeCloudEndpoints: map[string]string{"az": "https://node.blob.core.windows.net"},
		AllowEndpoints:     []string{"http://azurite:10000", "https://*.blob.core.windows.net"},
		NodeIdentity:       []string{"team=gs://data/team", "team=az://data", "team=s3://other"},
	}
	const (
		user = `key.json={"type":"authorized_user","refresh_token":"hunter2"}`
		sas  = "AZURE_STORAGE_SAS_TOKEN=sig=hunter2"
	)
	pairs := func(text string) map[string]string {
		m := make(map[string]string)
		for pair := range strings.FieldsSeq(text) {
			name, value, _ := strings.Cut(pair, "=")
			m[name] = value
		}
		return m
	}
	for _, c := range []struct{ attributes, secret, want string }{
		{"uri=gs://data/team", "", "admitted: none  "},
		{"uri=gs://data/team endpoint=https://storage.googleapis.com", "", "admitted: none https://storage.googleapis.com "},
		{"uri=gs://data/other", "", "may not read"},
		{"uri=gs://other", "", "may not read"},
		{"uri=gs://data/team snapshot=gs://data/other/s", "", "may not read"},
		{"uri=gs://data/team snapshot=s3://other/s", "", "must have the form gs://"},
		{"uri=gs://data/team endpoint=https://s3.example", "", "node's credentials cannot be used"},
		{"uri=az://data endpoint=https://evil.blob.core.windows.net", "", "node's credentials cannot be used"},
		{"uri=az://data endpoint=https://node.blob.core.windows.net/other", "", "node's credentials cannot be used"},
		{"uri=az://data azureEndpoint=https://evil.example", "", "not supported for volumes"},
		{"uri=gs://data region=eu", user, "only to s3://"},
		{"uri=gs://data authenticationSource=pod", "", "Secret"},

		{"uri=gs://data", user + " region=eu", "admitted: keys  "},
		{"uri=gs://data writable=true", user, "may not use writable volumes"},
		{"uri=gs://data", user + " endpoint=https://evil.example", "is not allowed"},
		{"uri=gs://data", `key.json={"type":"external_account","token_url":"http://hunter2"}`, "other types name files"},
		{"uri=gs://data", "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=hunter2", "must contain key.json"},
		{"uri=s3://data", user, "must contain AWS_ACCESS_KEY_ID"},

		{"uri=az://data", sas, "admitted: keys  "},
		{"uri=az://data", sas + " AZURE_STORAGE_ACCOUNT=node", "admitted: keys https://node.blob.core.windows.net "},
		{"uri=az://data", sas + " AZURE_STORAGE_ACCOUNT=mine", "admitted: keys https://mine.blob.core.windows.net true"},
		{"uri=az://data", sas + " endpoint=http://azurite:10000/abc", "admitted: keys http://azurite:10000/abc "},
		{"uri=az://data", "AZURE_STORAGE_CONNECTION_STRING=BlobEndpoint=http://169.254.169.254;AccountKey=YQ==", "is not allowed"},
		{"uri=az://data", sas + " endpoint=http://azurite:10000/?sig=hunter2", "must have the form"},
		{"uri=az://data", sas + "&comp=list", "only the parameters"},
		{"uri=az://data", "AZURE_CLIENT_ID=a AZURE_FEDERATED_TOKEN_FILE=/var/run/token", "must contain AZURE_STORAGE_KEY"},
	} {
		a, err := Admit(policy, "team", pairs(c.attributes), pairs(c.secret))
		got := fmt.Sprintf("admitted: %v %s %s.", a.Credentials, a.Endpoint(), a.Options["refuseLocal"])
		want := c.want + "."
		if err != nil {
			got = err.Error()
			want = c.want
		}
		if !strings.Contains(got, want) || strings.Contains(got, "hunter2") || a.Options["endpoint"] != "" {
			t.Errorf("%s with %s: %s, want %s", c.attributes, c.secret, got, want)
		}
	}
}
