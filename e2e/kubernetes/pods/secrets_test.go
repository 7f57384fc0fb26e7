package pods_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/kubernetes/kube"
	"github.com/shardwell/shardwell/e2e/origin"
)

// secret returns a Secret with AWS keys.
func secret(name, access, key string) string {
	return fmt.Sprintf(`
apiVersion: v1
kind: Secret
metadata: {name: %s, namespace: %s}
stringData: {AWS_ACCESS_KEY_ID: %q, AWS_SECRET_ACCESS_KEY: %q}
`, name, users, access, key)
}

// withSecret returns an inline volume that uses the named Secret.
func withSecret(prefix, name string) string {
	return strings.Replace(inline(prefix, "authenticationSource: secret"), "volumeAttributes:", fmt.Sprintf("nodePublishSecretRef: {name: %s}, volumeAttributes:", name), 1)
}

func TestSecretOfAVolume(t *testing.T) {
	t.Parallel()
	f := put(t, "secret", 2, 1<<20)
	apply(t, secret("mine", env.origin.AccessKey, env.origin.SecretKey))
	runPods(t, pod{name: "with-secret", script: f.check("/data"), volume: withSecret("secret", "mine")})
}

// The second epoch runs on the other node, after the authorizations of the first have expired.
func TestSmallFilesWithSecret(t *testing.T) {
	t.Parallel()
	f := put(t, "small", 1000, 3000)
	apply(t, secret("small", env.origin.AccessKey, env.origin.SecretKey))
	for epoch, p := range onEachNode(pod{name: "small", script: "sleep 4; " + f.check("/data"), volume: withSecret("small", "small")}) {
		start := time.Now()
		runPods(t, p)
		all := requests("small").Where(func(r origin.Request) bool { return r.At.After(start) })
		t.Logf("epoch %d of %d files: %v", epoch+1, len(f), all)
		// WithoutHedges would keep hedged lookups, and the hedges that were canceled before they had a response.
		sent := all.Where(func(r origin.Request) bool { return !r.Hedge })
		gets := len(sent.Of(origin.OpGet))
		if want := (1 - epoch) * len(f); gets > want {
			t.Errorf("%d GET requests, want %d; repeated: %q", gets, want, requests("small").Twice())
		}
		if heads := len(all.Of(origin.OpHead)); heads < len(f) {
			t.Errorf("%d HEAD requests have authorized %d files", heads, len(f))
		}
		others := sent.Where(func(r origin.Request) bool { return r.Op != origin.OpGet })
		if limit := len(f) + len(f)/10; len(others) > limit {
			t.Errorf("%d other requests, want at most %d", len(others), limit)
			for _, r := range others {
				t.Logf("after %v: %s %s by %s: %d", r.At.Sub(start), r.Op, r.Key, r.Client, r.Status)
			}
		}
	}
}

// Invalid keys produce an event. The Pod starts once they are fixed.
func TestWrongSecret(t *testing.T) {
	t.Parallel()
	f := put(t, "wrong-secret", 2, 1<<20)
	apply(t, secret("wrong", env.origin.AccessKey, "not-the-key"))
	p := create(t, pod{name: "wrong-secret", script: f.check("/data"), volume: withSecret("wrong-secret", "wrong")})
	waitEvent(t, p.uri(), "FailedMount", "no valid credentials")
	if text := systemLogs(t) + events(t, p.uri()); strings.Contains(text, "not-the-key") {
		t.Error("a secret is in a log or an event")
	}
	apply(t, secret("wrong", env.origin.AccessKey, env.origin.SecretKey))
	waitEnd(t, p)
}

// A missing Secret produces an event. The Pod starts once it exists.
func TestMissingSecret(t *testing.T) {
	t.Parallel()
	f := put(t, "no-secret", 2, 1<<20)
	p := create(t, pod{name: "no-secret", script: f.check("/data"), volume: withSecret("no-secret", "missing")})
	waitEvent(t, p.uri(), "FailedMount", "missing")
	apply(t, secret("missing", env.origin.AccessKey, env.origin.SecretKey))
	waitEnd(t, p)
}

// systemLogs returns the logs of all Shardwell containers.
func systemLogs(t *testing.T) string {
	t.Helper()
	return kubectl(t, "-n", system, "logs", "-l", "app.kubernetes.io/name=shardwell", "--all-containers", "--tail=-1")
}

// privateBucket creates a bucket that no node identity rule covers.
func privateBucket(t *testing.T, name string) string {
	t.Helper()
	must(t, makeBucket(t.Context(), unique(name)))
	return unique(name)
}

// allow sets the accounts that may read a private bucket.
func allow(t *testing.T, private string, accounts ...string) {
	t.Helper()
	var statements []string
	for _, a := range accounts {
		for action, on := range map[string]string{"s3:ListBucket": private, "s3:GetObject": private + "/*"} {
			statements = append(statements, fmt.Sprintf(`{"Effect":"Allow","Principal":{"AWS":[%q]},"Action":[%q],"Resource":["arn:aws:s3:::%s"]}`, a, action, on))
		}
	}
	err := env.origin.SetPolicy(t.Context(), private, `{"Version":"2012-10-17","Statement":[`+strings.Join(statements, ",")+`]}`)
	if err != nil {
		t.Fatal(err)
	}
}

// inBucket points a volume at another bucket.
func inBucket(name, volume string) string {
	return strings.Replace(volume, "bucketName: "+bucket, "bucketName: "+name, 1)
}

// mountOf returns the mountinfo lines of a Pod's CSI volumes.
func mountOf(t *testing.T, uid string) string {
	t.Helper()
	var own []string
	for line := range strings.Lines(mounts(t)) {
		if strings.Contains(line, uid) && strings.Contains(line, "csi") {
			own = append(own, line)
		}
	}
	return strings.Join(own, "")
}

// A Pod keeps reading through the same mount while its keys are replaced and the old ones revoked.
func TestRotatedSecret(t *testing.T) {
	t.Parallel()
	const prefix = "rotated"
	private := privateBucket(t, prefix)
	f := putIn(t, private, prefix, 3, 1<<20)
	allow(t, private, "first", "second")
	apply(t, secret("rotated", "first", accounts["first"]))
	r := keepReadingAs(t, pod{name: "rotated", volume: inBucket(private, withSecret(prefix, "rotated"))}, f)
	before, mounted := "", mountOf(t, r.uid(t))
	waitStatus(t, env.node, "the volume reads with its keys", func(s status) bool { before = s.mount(prefix).Identity; return before != "" })
	apply(t, secret("rotated", "second", accounts["second"]))
	at := time.Now()
	waitStatus(t, env.node, "the new keys are taken over", func(s status) bool {
		now := s.mount(prefix).Identity
		return now != "" && now != before
	})
	t.Logf("new keys were in use %.1f s after the Secret had changed; the kubelet looks each 10 s here", time.Since(at).Seconds())
	allow(t, private, "second")
	revoked := len(requests(prefix))
	eventually(t, "origin requests use the new keys", func() bool {
		return len(requests(prefix)[revoked:].Where(func(q origin.Request) bool { return q.Status == 200 })) > 3
	})
	r.readMore(t)
	if now := mountOf(t, r.uid(t)); now != mounted || now == "" {
		t.Errorf("the mount was replaced:\n%s\nit was\n%s", now, mounted)
	}
	r.end(t)
	if refused := env.origin.Requests().Where(func(q origin.Request) bool { return q.Bucket == private && q.Status == 403 }); len(refused) > 0 {
		t.Errorf("the origin refused: %s", refused)
	}
}

// Revoked keys cannot read cached data.
func TestRevokedSecret(t *testing.T) {
	t.Parallel()
	const prefix = "revoked"
	private := privateBucket(t, prefix)
	f := putIn(t, private, prefix, 2, 1<<20)
	allow(t, private, "first")
	apply(t, secret("revoked", "first", accounts["first"]))
	p := pod{name: "revoked", volume: inBucket(private, withSecret(prefix, "revoked")),
		script: "while (cat /data/part-0000.bin >/dev/null); do sleep 0.2; done; cat /data/part-0000.bin 2>&1 | grep -q 'Permission denied'"}
	runPods(t, pod{name: "revoked-first", volume: p.volume, script: f.check("/data")})
	waitReady(t, create(t, p))
	allow(t, private, "second")
	waitEnd(t, p)
}

// A Pod's service account token is exchanged for keys, which are renewed before they expire. Other
// service accounts are denied.
func TestPodIdentity(t *testing.T) {
	const prefix = "identity"
	private := privateBucket(t, prefix)
	f := putIn(t, private, prefix, 3, 1<<20)
	allow(t, private, "trainer")
	s := startSTS(t, "system:serviceaccount:"+users+":trainer", "trainer")
	for _, name := range []string{"trainer", "other"} {
		apply(t, fmt.Sprintf("apiVersion: v1\nkind: ServiceAccount\nmetadata: {name: %s, namespace: %s}", name, users))
	}
	volume := inBucket(private, inline(prefix, "authenticationSource: pod", "roleArn: 'arn:aws:iam::1:role/reader'"))
	r := keepReadingAs(t, pod{name: "trainer", account: "trainer", volume: volume}, f)
	mounted := mountOf(t, r.uid(t))
	eventually(t, "keys are renewed before they expire", func() bool { return s.exchanges() > 2 })
	r.readMore(t)
	restart(t, env.node, func() {}, kube.Kubelet) // clears the kubelet's token cache
	eventually(t, "another token is used", func() bool { return len(s.tokens()) > 1 })
	r.readMore(t)
	if now := mountOf(t, r.uid(t)); now != mounted || now == "" {
		t.Errorf("the mount was replaced:\n%s\nit was\n%s", now, mounted)
	}
	r.end(t)

	other := create(t, pod{name: "not-trainer", account: "other", volume: volume, script: "true"})
	waitEvent(t, other.uri(), "FailedMount", "credentials")
	logs := systemLogs(t) + events(t, other.uri())
	for _, token := range s.tokens() {
		if strings.Contains(logs, token) {
			t.Error("a token is in a log or an event")
		}
	}
}

// A Pod cannot use the node's identity outside its rules, even if it claims another namespace.
func TestNodeIdentityIsRestricted(t *testing.T) {
	t.Parallel()
	volume := inBucket("private", inline("x", "csi.storage.k8s.io/pod.namespace: default"))
	p := create(t, pod{name: "no-rule", script: "true", volume: volume})
	waitEvent(t, p.uri(), "FailedMount", "users=s3://private/"+unique("x")+"/", "csi.config.allowNodeIdentity")
}
