package csi

import (
	"context"
	"os/exec"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/internal/tenant"
	"github.com/shardwell/shardwell/objstore/hf/hftest"
)

func TestHubRules(t *testing.T) {
	uris := []string{
		"org/m", "org/m@main/dir", "models/org/m@refs/pr/1/dir/sub", "org/m@v1", "org/m@v1%2Fx", "org/m2", "org2/m",
		"datasets/org/m", "datasets/org2/m@v1", "spaces/org/m",
	}
	for rule, want := range map[string]string{ // one character for each URI
		"hf://":                    "++++++++++",
		"hf://org":                 "++++++----",
		"hf://models/org/":         "++++++----",
		"hf://models/":             "+++++++---",
		"hf://datasets":            "-------++-",
		"hf://datasets/org/":       "-------+--",
		"hf://org/m":               "+++++-----",
		"hf://org/m/dir":           "-++-------",
		"hf://org/m@main":          "++--------",
		"hf://org/m@v1":            "---+------",
		"hf://org/m@refs%2Fpr%2F1": "--+-------",
		"s3://org":                 "----------",
	} {
		policy := tenant.Policy{NodeIdentity: []string{"team=" + rule}}
		if err := policy.Validate(); err != nil {
			t.Error(err)
		}
		for i, uri := range uris {
			_, err := Admit(policy, "team", map[string]string{"uri": "hf://" + uri}, nil)
			if (err == nil) != (want[i] == '+') {
				t.Errorf("rule %s, volume %s: %v", rule, uri, err)
			}
		}
		if _, err := Admit(policy, "team", map[string]string{"uri": "s3://org2/m"}, nil); err == nil {
			t.Errorf("rule %s allows a bucket", rule)
		}
	}
}

func TestHubVolume(t *testing.T) {
	hub := hftest.New(t, hftest.Config{Repo: "org/gated", Token: "token"})
	t.Setenv("HF_ENDPOINT", hub.URL)
	hub.Commit(map[string][]byte{"config.json": []byte("{}")})
	m := newMachine(t, nil)
	conn, _ := m.driver(nil)
	publish := func(id, token string) (string, error) {
		req := inline(id, m.target(id, "models"), map[string]string{"uri": "hf://org/gated"})
		req.Secrets = map[string]string{secretHubToken: token}
		_, err := csi.NewNodeClient(conn).NodePublishVolume(t.Context(), req)
		t.Cleanup(func() {
			unpublish := &csi.NodeUnpublishVolumeRequest{VolumeId: id, TargetPath: req.TargetPath}
			if _, err := csi.NewNodeClient(conn).NodeUnpublishVolume(context.Background(), unpublish); err != nil {
				t.Error(err)
			}
		})
		return req.TargetPath, err
	}
	if _, err := publish("x", "wrong"); status.Code(err) != codes.PermissionDenied || strings.Contains(err.Error(), "wrong") {
		t.Errorf("a token without access: %v", err)
	}
	target, err := publish("a", "token\n")
	if err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("cat", target+"/config.json").CombinedOutput(); err != nil || string(out) != "{}" {
		t.Errorf("config.json: %q, %v", out, err)
	}
}
