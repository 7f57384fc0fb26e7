package csi

import (
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/internal/tenant"
)

// Invalid attributes are rejected by name without a call to the daemon.
func TestAttributes(t *testing.T) {
	keys := map[string]string{secretAccessKey: "k", secretSecretKey: "s", secretRegion: "eu-1"}
	policy := tenant.Policy{NodeEndpoint: "https://s3.example.com"}
	for _, c := range []struct {
		attributes map[string]string
		secrets    map[string]string
		wantErr    string // empty if valid
	}{
		{map[string]string{"bucketName": "data"}, nil, ""},
		{map[string]string{"bucketName": "data", "prefix": "/a/b", "consistency": "ttl=5m", "cacheSize": "100Gi", "fileMode": "0440"}, nil, ""},
		{map[string]string{"uri": "file:///mnt/data"}, nil, ""},
		{map[string]string{"bucketName": "data", "mountOptions": "ro,uid=7,--file-mode=0400,consistency=ttl=5s"}, nil, ""},
		{map[string]string{"bucketName": "data", "endpoint": "https://S3.example.com:443/"}, nil, ""},
		{map[string]string{"bucketName": "data", "csi.storage.k8s.io/whatever": "x"}, nil, ""},
		{map[string]string{"bucketName": "data", "region": "evil.example/"}, nil, "region"},
		{map[string]string{"bucketName": "data", "region": ""}, nil, "empty"},
		{map[string]string{"bucketName": "data", "fileMode": "4755"}, nil, "fileMode"},
		{map[string]string{"bucketName": "data", "anonymous": "maybe"}, nil, "true or false"},
		{map[string]string{"bucketName": "data", "mountOptions": "refuse-local=false"}, nil, "not supported"},
		{map[string]string{"uri": "file:///data", "region": "eu-1"}, nil, "only to s3://"},
		{map[string]string{"uri": "file:///data"}, keys, "requires an s3:// volume"},
		{map[string]string{"bucketName": "data", "region": "eu-2"}, keys, "conflicts"},
		{map[string]string{"bucketName": "data", "authenticationSource": "driver"}, keys, "nodePublishSecretRef"},
		{map[string]string{}, nil, `"bucketName" is missing`},
		{map[string]string{"bucket": "data"}, nil, `did you mean "bucketName"`},
		{map[string]string{"bucketName": "data", "colour": "blue"}, nil, `"colour"`},
		{map[string]string{"bucketName": "data", "cacheDir": "/x"}, nil, `"cacheDir"`},
		{map[string]string{"bucketName": "data", "caFile": "/etc/shadow"}, nil, `"caFile" is not supported`},
		{map[string]string{"bucketName": "data", "credentialsFile": "/etc/shadow"}, nil, `"credentialsFile" is not supported`},
		{map[string]string{"bucketName": "data", "mountOptions": "proxy=http://x"}, nil, `"proxy" is not supported`},
		{map[string]string{"bucketName": "data", "mountOptions": "rw"}, nil, "read-only"},
		{map[string]string{"bucketName": "data", "mountOptions": "region us-east-1,--uid  7,consistency ttl=5s"}, nil, ""},
		{map[string]string{"bucketName": "data", "mountOptions": "max-cache-size 500"}, nil, `"max-cache-size" is not supported`},
		{map[string]string{"bucketName": "data", "mountOptions": "allow-delete"}, nil, "use writable"},
		{map[string]string{"bucketName": "data", "mountOptions": "prefix a=b/"}, nil, "use the volume attribute prefix"},
		{map[string]string{"bucketName": "data", "mountOptions": "uid=1,uid=2"}, nil, "twice"},
		{map[string]string{"bucketName": "data", "cacheSize": "much"}, nil, "size"},
		{map[string]string{"bucketName": "data", "cacheSize": "1Gi", "quota": "1Gi"}, nil, "aliases"},
		{map[string]string{"bucketName": "data", "consistency": "never"}, nil, "ttl=DURATION"},
		{map[string]string{"bucketName": "data/x"}, nil, "not a bucket"},
		{map[string]string{"bucketName": "data", "uri": "s3://data"}, nil, "excludes"},
		{map[string]string{"uri": "http://data"}, nil, "scheme"},
		{map[string]string{"bucketName": "da\nta"}, nil, "control character"},
		{map[string]string{"bucketName": "data", "endpoint": "http://169.254.169.254"}, nil, "cannot be used"},
		{map[string]string{"bucketName": "data", "endpoint": "https://user:pw@s3.example.com"}, nil, "must have the form"},
		{map[string]string{"bucketName": "data", "mountOptions": "endpoint=http://127.0.0.1"}, nil, "cannot be used"},
		{map[string]string{"bucketName": "data", "authenticationSource": "nobody"}, nil, "use driver, secret or pod"},
		{map[string]string{"bucketName": "data", "authenticationSource": "secret"}, nil, "nodePublishSecretRef"},
		{map[string]string{"bucketName": "data", "authenticationSource": "pod"}, nil, "tokenRequests"},
		{map[string]string{"bucketName": "data", "roleArn": "x"}, nil, "roleArn"},
		{map[string]string{"bucketName": "data"}, map[string]string{"AWS_ACCESS_KEY_ID": "k"}, "AWS_SECRET_ACCESS_KEY"},
	} {
		f := newFake()
		s, _ := fakeDriver(t, f, policy)
		req := inline("a", s.at("a"), c.attributes)
		req.Secrets = c.secrets
		_, err := s.NodePublishVolume(t.Context(), req)
		_, requests := f.last()
		switch {
		case c.wantErr == "" && err != nil:
			t.Errorf("%v: %v", c.attributes, err)
		case c.wantErr != "" && (status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), c.wantErr) || strings.Contains(err.Error(), "\n")):
			t.Errorf("%v: got %v, want %v containing %q", c.attributes, err, codes.InvalidArgument, c.wantErr)
		case c.wantErr != "" && requests != 0:
			t.Errorf("%v: the request reached the daemon", c.attributes)
		}
	}
}

func TestAllowedSources(t *testing.T) {
	for _, c := range []struct {
		sources []string
		change  func(*csi.NodePublishVolumeRequest)
		ok      bool
	}{
		{nil, nil, true},
		{[]string{"driver"}, nil, true},
		{[]string{"secret", "pod"}, nil, false},
		{[]string{"secret", "pod"}, func(r *csi.NodePublishVolumeRequest) { r.VolumeContext = map[string]string{"uri": "file:///x"} }, false},
		{[]string{"secret"}, func(r *csi.NodePublishVolumeRequest) { r.Secrets = withKeys("", "", "k", "s").Secrets }, true},
		{[]string{"driver"}, func(r *csi.NodePublishVolumeRequest) { r.Secrets = withKeys("", "", "k", "s").Secrets }, false},
		{[]string{"driver", "secret"}, func(r *csi.NodePublishVolumeRequest) { r.VolumeContext["authenticationSource"] = "pod" }, false},
	} {
		s, _ := fakeDriver(t, newFake(), tenant.Policy{Sources: c.sources})
		req := inline("a", s.at("a"), map[string]string{"bucketName": "data"})
		if c.change != nil {
			c.change(req)
		}
		if _, err := s.NodePublishVolume(t.Context(), req); (err == nil) != c.ok || (err != nil && status.Code(err) != codes.InvalidArgument) {
			t.Errorf("sources %v: %v", c.sources, err)
		}
	}
}

// Invalid requests return the code that CSI specifies and leave no state.
func TestBadRequests(t *testing.T) {
	m := newMachine(t, map[string]string{"a.txt": "hello"})
	conn, _ := m.driver(nil)
	node := csi.NewNodeClient(conn)
	elsewhere := t.TempDir()
	pod := filepath.Join(m.kubelet, "pods", "link")
	if err := os.MkdirAll(filepath.Dir(pod), 0o750); err != nil {
		t.Fatal(err)
	}
	for _, err := range []error{os.Symlink(elsewhere, pod), os.WriteFile(m.target("file", "data"), nil, 0o600)} {
		if err != nil {
			t.Fatal(err)
		}
	}
	attributes := map[string]string{"bucketName": "data"}
	block := inline("a", m.target("a", "data"), attributes)
	block.VolumeCapability.AccessType = &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}}
	for name, c := range map[string]struct {
		req  *csi.NodePublishVolumeRequest
		code codes.Code
	}{
		"no id":           {inline("", m.target("a", "data"), attributes), codes.InvalidArgument},
		"a long id":       {inline(strings.Repeat("x", 2000), m.target("a", "data"), attributes), codes.InvalidArgument},
		"no target":       {inline("a", "", attributes), codes.InvalidArgument},
		"relative":        {inline("a", "pods/a", attributes), codes.InvalidArgument},
		"dots":            {inline("a", m.kubelet+"/pods/../x", attributes), codes.InvalidArgument},
		"elsewhere":       {inline("a", elsewhere+"/x", attributes), codes.InvalidArgument},
		"driver's own":    {inline("a", filepath.Join(m.kubelet, "plugins", DriverName, "mounts", "x"), attributes), codes.InvalidArgument},
		"symlink in path": {inline("a", pod+"/x", attributes), codes.InvalidArgument},
		"target is link":  {inline("a", pod, attributes), codes.InvalidArgument},
		"a file":          {inline("a", m.target("file", "data"), attributes), codes.InvalidArgument},
		"no parent":       {inline("a", m.kubelet+"/pods/none/x", attributes), codes.Internal},
		"block":           {block, codes.InvalidArgument},
		"no such bucket":  {inline("a", m.target("a", "data"), map[string]string{"bucketName": "none"}), codes.NotFound},
		"nothing below":   {inline("a", m.target("a", "data"), map[string]string{"bucketName": "data", "prefix": "none"}), codes.NotFound},
		"an object":       {inline("a", m.target("a", "data"), map[string]string{"bucketName": "data", "prefix": "a.txt"}), codes.InvalidArgument},
	} {
		if _, err := node.NodePublishVolume(t.Context(), c.req); status.Code(err) != c.code || strings.Contains(status.Convert(err).Message(), "\n") {
			t.Errorf("%s: got %v, want %v", name, err, c.code)
		}
		if _, err := os.Lstat(m.target("a", "data")); err == nil {
			t.Errorf("%s: the target was not removed", name)
		}
	}
	good := inline("a", m.target("a", "data"), attributes)
	publish(t, conn, good)
	changed := inline("a", m.target("a", "data"), map[string]string{"bucketName": "data", "uid": "7"})
	if _, err := node.NodePublishVolume(t.Context(), changed); status.Code(err) != codes.AlreadyExists {
		t.Errorf("other attributes: got %v, want %v", err, codes.AlreadyExists)
	}
	if _, err := node.NodeUnpublishVolume(t.Context(), &csi.NodeUnpublishVolumeRequest{VolumeId: "a", TargetPath: pod + "/x"}); status.Code(err) != codes.InvalidArgument {
		t.Errorf("unpublish through a link: got %v", err)
	}
	unpublish(t, conn, "a", good.GetTargetPath())
	if left, _ := os.ReadDir(elsewhere); len(left) != 0 {
		t.Errorf("files were created through the link: %v", left)
	}
}

// FuzzPublish checks that no request causes a panic, reveals a secret, or leaks a mount.
func FuzzPublish(f *testing.F) {
	seed := func(id, target string, attributes, secrets map[string]string, group string) {
		a, _ := json.Marshal(attributes)
		s, _ := json.Marshal(secrets)
		f.Add(id, target, a, s, group, int32(1))
	}
	seed("csi-1", "/pods/a/mount", map[string]string{"bucketName": "data", "prefix": "a", "mountOptions": "uid=1,ro"}, nil, "2000")
	seed("csi-2", "/pods/../x", map[string]string{"bucketName": "data", "authenticationSource": "secret", "endpoint": "http://169.254.169.254"},
		map[string]string{"AWS_ACCESS_KEY_ID": "kkkkkkkk", "AWS_SECRET_ACCESS_KEY": "ssssssss", "endpoint": "http://[::1]"}, "")
	seed("csi-3", "relative", map[string]string{"uri": "file:///x", "authenticationSource": "pod", "roleArn": "r",
		"csi.storage.k8s.io/serviceAccount.tokens": tokens("", "tttttttt"), "csi.storage.k8s.io/pod.namespace": "n", "csi.storage.k8s.io/serviceAccount.name": "s"}, nil, "-1")
	f.Fuzz(func(t *testing.T, id, target string, attributes, secrets []byte, group string, mode int32) {
		fake := newFake()
		s, log := fakeDriver(t, fake, tenant.Policy{AllowEndpoints: []string{"https://s3.example.com"}})
		if strings.HasPrefix(target, "/") {
			target = s.driver.cfg.KubeletDir + target
		}
		req := inline(id, target, nil)
		_ = json.Unmarshal(attributes, &req.VolumeContext)
		_ = json.Unmarshal(secrets, &req.Secrets)
		req.VolumeCapability.GetMount().VolumeMountGroup = group
		req.VolumeCapability.AccessMode.Mode = csi.VolumeCapability_AccessMode_Mode(mode)
		before := maps.Clone(req.VolumeContext)
		_, err := s.NodePublishVolume(t.Context(), req)
		if !maps.Equal(before, req.VolumeContext) {
			t.Error("the request was changed")
		}
		if err != nil && (len(fake.mounts) != 0 || len(s.driver.volumes.shared) != 0) {
			t.Errorf("a failed publish left something behind: %v", err)
		}
		if err == nil {
			if len(fake.mounts) != 2 {
				t.Errorf("published with %d mounts", len(fake.mounts))
			}
			s.mustUnpublish(t, id, target)
			if len(fake.mounts) != 0 {
				t.Errorf("left after the unpublish: %v", fake.mounts)
			}
		}
		messages := log.String()
		if err != nil {
			messages += err.Error()
		}
		for _, secret := range []string{"AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"} {
			if v := req.GetSecrets()[secret]; len(v) > 7 && strings.Contains(messages, v) && !strings.Contains(id+target+string(attributes)+group, v) {
				t.Errorf("%s was revealed: %s", secret, messages)
			}
		}
	})
}
