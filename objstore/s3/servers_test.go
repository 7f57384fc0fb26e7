//go:build conformance

package s3_test

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/objstoretest"
	"github.com/shardwell/shardwell/objstore/s3"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
	"github.com/shardwell/shardwell/objstore/writer"
)

const testAccessKey, testSecretKey = "conformance", "conformance-secret"

// paginationDefects holds the server defects described in docs/reference/s3-compatibility.md.
var paginationDefects = map[string]func(objstore.ListRequest) bool{
	"SeaweedFS": func(r objstore.ListRequest) bool {
		_, partial := path.Split(r.Prefix)
		return partial != "" && r.Limit > 0 && r.Limit < 20
	},
	"rclone": func(r objstore.ListRequest) bool { return r.Delimiter != "" && r.Limit > 0 && r.Limit < 20 },
}

// A writeDefect lists the write features that a server lacks.
type writeDefect struct {
	partCopies, uploadTimes bool
	deletedKeys             bool     // If-Match holds for a key that has been deleted
	unenforced              []string // conditions, in the order of [objstore.Capabilities.List]
}

var (
	copyConditions = []string{objstore.CopyCreate, objstore.CopyReplace, objstore.DeleteVersion}
	partConditions = append([]string{objstore.CompleteCreate, objstore.CompleteReplace}, copyConditions...)
	allConditions  = append([]string{objstore.PutCreate, objstore.PutReplace}, partConditions...)
	swapConditions = []string{
		objstore.PutReplace, objstore.CompleteReplace, objstore.CopyReplace, objstore.DeleteVersion,
	}
)

// writeDefects holds the defects described in docs/reference/s3-compatibility.md.
var writeDefects = map[string]writeDefect{
	"MinIO":     {deletedKeys: true, unenforced: copyConditions},
	"SeaweedFS": {partCopies: true, uploadTimes: true},
	"versitygw": {unenforced: []string{objstore.CopyCreate, objstore.CopyReplace}},
	"rclone":    {partCopies: true, unenforced: allConditions},
	"Ceph":      {unenforced: partConditions},

	"MinIO versioned":     {deletedKeys: true, unenforced: copyConditions},
	"SeaweedFS versioned": {partCopies: true, uploadTimes: true},
	"Ceph versioned":      {unenforced: allConditions},
	"versitygw versioned": {
		deletedKeys: true,
		unenforced:  []string{objstore.PutCreate, objstore.CompleteCreate, objstore.CopyCreate, objstore.CopyReplace},
	},

	"ceph":          {unenforced: partConditions},
	"r2":            {unenforced: []string{objstore.DeleteVersion}},
	"oss":           {unenforced: swapConditions},
	"oss-versioned": {unenforced: allConditions},
	"cos":           {unenforced: swapConditions},
	"obs":           {unenforced: swapConditions},
}

// TestStandIns runs the tests of real servers against the stand-ins for other services.
func TestStandIns(t *testing.T) {
	for name, dialect := range s3test.Dialects() {
		t.Run(name, func(t *testing.T) {
			newTarget := func(t *testing.T) objstoretest.Target {
				s := newStandIn(t, dialect, nil)
				return objstoretest.Target{
					Store: s.store,
					Put: func(key string, data []byte) error {
						_, err := s.origin.PutBytes("data", key, data)
						return err
					},
					Delete: func(key string) error { return s.origin.Delete("data", key) },
				}
			}
			objstoretest.TestStore(t, newTarget)
			t.Run("Presigned", func(t *testing.T) { testPresigned(t, newTarget(t)) })
			t.Run("Writes", func(t *testing.T) { testWrites(t, newTarget(t), writeDefects[name]) })
			t.Run("Traversal", func(t *testing.T) { testTraversal(t, newTarget(t)) })
		})
	}
}

// TestServers runs the conformance suite against real servers, whose programs must be in PATH.
func TestServers(t *testing.T) {
	for _, server := range []struct {
		name, command string
		versioned     bool
		unsupported   string // characters that the server cannot store or list in a key
	}{
		{"MinIO", "minio server --quiet --address 127.0.0.1:$PORT --console-address 127.0.0.1:$FREE $DIR", true, ""},
		{"SeaweedFS", "weed server -ip 127.0.0.1 -ip.bind 127.0.0.1 -dir $DIR -master.volumeSizeLimitMB 64 -volume.max 200" +
			" -master.telemetry=false -master.port $FREE -master.port.grpc $FREE -volume.port $FREE -volume.port.grpc $FREE" +
			" -filer.port $FREE -filer.port.grpc $FREE -s3 -s3.port $PORT -s3.port.grpc $FREE", true, `\`},
		{"rclone", "rclone serve s3 --addr 127.0.0.1:$PORT --auth-key " + testAccessKey + "," + testSecretKey + " $DIR", false, ""},
		{"versitygw", "versitygw --quiet --port 127.0.0.1:$PORT posix --versioning-dir $VERSIONS $DIR", true, "\x07"},
		{"Ceph", "gateway $PORT $FREE $DIR", true, ""},
	} {
		t.Run(server.name, func(t *testing.T) {
			cfg := startServer(t, server.command)
			buckets := 0
			newTarget := func(t *testing.T) objstoretest.Target {
				buckets++
				cfg.Bucket = fmt.Sprint("bucket", buckets)
				target := remoteTarget(t, cfg, server.unsupported)
				target.SkipListing = paginationDefects[server.name]
				if server.name == "rclone" {
					target.MixesVersions = true
					target.Put = withinOneSecond(target.Put)
				}
				return target
			}
			objstoretest.TestStore(t, newTarget)
			t.Run("Versions", func(t *testing.T) {
				cfg.TrustETags = server.name == "versitygw" // it changes the time of a version that is overwritten
				defer func() { cfg.TrustETags = false }()
				target := newTarget(t)
				if server.versioned {
					check(t, minioClient(t, cfg).EnableVersioning(t.Context(), cfg.Bucket))
				}
				testVersions(t, target, server.versioned)
			})
			t.Run("Presigned", func(t *testing.T) { testPresigned(t, newTarget(t)) })
			t.Run("Writes", func(t *testing.T) { testWrites(t, newTarget(t), writeDefects[server.name]) })
			if server.versioned {
				t.Run("VersionedWrites", func(t *testing.T) {
					target := newTarget(t)
					check(t, minioClient(t, cfg).EnableVersioning(t.Context(), cfg.Bucket))
					testWrites(t, target, writeDefects[server.name+" versioned"])
				})
			}
			t.Run("Traversal", func(t *testing.T) { testTraversal(t, newTarget(t)) })
			t.Run("Errors", func(t *testing.T) {
				wrongKey, noBucket := cfg, cfg
				wrongKey.Credentials.SecretKey, noBucket.Bucket = "wrong", "missing"
				for cfg, want := range map[s3.Config]error{wrongKey: objstore.ErrCredentials, noBucket: objstore.ErrNoBucket} {
					if _, err := newStore(t, cfg).List(t.Context(), objstore.ListRequest{Prefix: "p/"}); !errors.Is(err, want) {
						t.Errorf("List: %v, want %v", err, want)
					}
				}
			})
		})
	}
}

// TestEndpoint runs the suite against an existing service, using the AWS environment and profile.
// It deletes every object in the bucket named by SHARDWELL_SCRATCH_BUCKET.
func TestEndpoint(t *testing.T) {
	cfg := s3.Config{Bucket: os.Getenv("SHARDWELL_SCRATCH_BUCKET")}
	if cfg.Bucket == "" {
		t.Fatal("set SHARDWELL_SCRATCH_BUCKET to a bucket whose contents may be deleted")
	}
	for _, variable := range originalEnv {
		name, value, _ := strings.Cut(variable, "=")
		t.Setenv(name, value)
	}
	cfg, err := cfg.WithAWSSettings()
	check(t, err)
	cfg.Credentials, err = s3.NewCredentialCache(cfg).Keys(t.Context())
	check(t, err)
	objstoretest.TestStore(t, func(t *testing.T) objstoretest.Target { return remoteTarget(t, cfg, "") })
	testPresigned(t, remoteTarget(t, cfg, ""))
}

// originalEnv is captured before TestMain clears the AWS variables.
var originalEnv = os.Environ()

// startServer runs command until the test ends and returns a configuration for it.
func startServer(t *testing.T, command string) s3.Config {
	freePort := func() string {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		check(t, err)
		defer l.Close()
		return strconv.Itoa(l.Addr().(*net.TCPAddr).Port)
	}
	vars := map[string]string{"PORT": freePort(), "DIR": t.TempDir(), "VERSIONS": t.TempDir()}
	args := strings.Fields(os.Expand(command, func(name string) string { return cmp.Or(vars[name], freePort()) }))
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
	cmd.Dir = t.TempDir()
	cmd.Env = []string{"HOME=" + cmd.Dir, "PATH=" + os.Getenv("PATH"), "MINIO_UPDATE=off",
		"MINIO_ROOT_USER=" + testAccessKey, "MINIO_ROOT_PASSWORD=" + testSecretKey,
		"ROOT_ACCESS_KEY=" + testAccessKey, "ROOT_SECRET_KEY=" + testSecretKey,
		"AWS_ACCESS_KEY_ID=" + testAccessKey, "AWS_SECRET_ACCESS_KEY=" + testSecretKey}
	var output bytes.Buffer
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = &output, &output, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(t, cmd.Start())
	exited := make(chan struct{})
	go func() {
		_ = cmd.Wait() // killed when the test ends
		close(exited)
	}()
	t.Cleanup(func() { <-exited })
	cfg := s3.Config{Endpoint: "http://127.0.0.1:" + vars["PORT"], StallTimeout: time.Minute,
		Credentials: s3.Credentials{AccessKey: testAccessKey, SecretKey: testSecretKey}}
	for client := minioClient(t, cfg); client.MakeBucket(t.Context(), "ready", minio.MakeBucketOptions{}) != nil; {
		select {
		case <-exited:
			t.Fatalf("%s exited:\n%s", args[0], &output)
		case <-time.After(100 * time.Millisecond):
		}
	}
	return cfg
}

func minioClient(t *testing.T, cfg s3.Config) *minio.Client {
	endpoint, err := cfg.Origin()
	check(t, err)
	scheme, host, _ := strings.Cut(endpoint, "://")
	transport, keys := new(http.Transport), cfg.Credentials
	t.Cleanup(transport.CloseIdleConnections)
	client, err := minio.New(host, &minio.Options{
		Transport: transport, Secure: scheme == "https", Region: cmp.Or(cfg.Region, "us-east-1"),
		Creds: credentials.NewStaticV4(keys.AccessKey, keys.SecretKey, keys.SessionToken),
	})
	check(t, err)
	return client
}

// remoteTarget creates or empties cfg.Bucket. It uses only keys that are valid file paths, because
// most self-hosted servers store objects as files.
func remoteTarget(t *testing.T, cfg s3.Config, unsupported string) objstoretest.Target {
	ctx, client := t.Context(), minioClient(t, cfg)
	if exists, _ := client.BucketExists(ctx, cfg.Bucket); !exists {
		check(t, client.MakeBucket(ctx, cfg.Bucket, minio.MakeBucketOptions{}))
	}
	remove := func(key string) error { return client.RemoveObject(ctx, cfg.Bucket, key, minio.RemoveObjectOptions{}) }
	for o := range client.ListObjectsIter(ctx, cfg.Bucket, minio.ListObjectsOptions{Recursive: true}) {
		check(t, cmp.Or(o.Err, remove(o.Key)))
	}
	return objstoretest.Target{
		Store:  newStore(t, cfg),
		Delete: remove,
		Put: func(key string, data []byte) error {
			_, err := client.PutObject(ctx, cfg.Bucket, key, bytes.NewReader(data), int64(len(data)),
				minio.PutObjectOptions{DisableContentSha256: true})
			return err
		},
		SupportsKey: func(key string) bool {
			return fs.ValidPath(key) && key != "." && key != "a" && !strings.ContainsAny(key, unsupported)
		},
	}
}

// withinOneSecond repeats an upload that did not start and end in the same second. rclone reports the start as
// Last-Modified and the end in listings, whereas the suite expects both to give the same version.
func withinOneSecond(put func(key string, data []byte) error) func(string, []byte) error {
	const maxAttempts = 5
	return func(key string, data []byte) error {
		for range maxAttempts {
			start := time.Now().Unix()
			if err := put(key, data); err != nil || time.Now().Unix() == start {
				return err
			}
		}
		return nil // the test fails if it compares the times
	}
}

func testPresigned(t *testing.T, target objstoretest.Target) {
	s := target.Store.(*s3.Store)
	check(t, target.Put("a b+ü", []byte("data")))
	_, err := s.Head(t.Context(), "a b+ü") // like the authorization of a tenant, this finds the addressing style
	check(t, err)
	signed, err := s.PresignHead(t.Context(), "a b+ü", time.Minute)
	check(t, err)
	info, err := s.WithPresignedURL(chunk.NewPresignedURL(signed)).Head(t.Context(), "a b+ü")
	check(t, err)
	wantContent(t, s, info, "data")
}

// testWrites writes, moves and deletes objects.
func testWrites(t *testing.T, target objstoretest.Target, lacks writeDefect) {
	ctx := t.Context()
	s := target.Store.(*s3.Store)
	stats := new(objstore.WriteStats)
	w := s.Writer(writer.Config{Timeout: time.Minute, Stats: stats}).Using(probe(t, s, lacks.unenforced))
	for _, size := range []int{100, twoParts} {
		data := objstoretest.Bytes(1, size)
		key := fmt.Sprint("a b+ü/", size)
		info, err := w.Put(ctx, key, section(data), "", objstore.Saved{})
		check(t, err)
		info, err = w.Put(ctx, key, section(data), info.ETag, objstore.Saved{})
		check(t, err)
		if !lacks.partCopies || size < twoParts {
			info, err = w.Move(ctx, info, key+" moved", "")
			check(t, err)
		}
		wantContent(t, s, info, string(data))
		check(t, w.Delete(ctx, info.Key, info.ETag, objstore.AnyObject))
		if _, err := s.Head(ctx, info.Key); !errors.Is(err, objstore.ErrNotExist) {
			t.Errorf("Head after Delete: %v, want ErrNotExist", err)
		}
	}
	open := func() io.ReaderAt { return strings.NewReader("x") }
	token, err := w.Prepare(ctx, objstore.Upload{Key: "d/a b+c", Size: 1, Open: open})
	check(t, err)
	if !lacks.uploadTimes {
		check(t, w.AbortUploads(ctx, "d/a b+c", time.Now().Add(time.Hour)))
		if _, err := w.Complete(ctx, "d/a b+c", token, ""); !objstore.IsPermanent(err) {
			t.Errorf("Complete of an aborted upload: %v, want a permanent error", err)
		}
	}
	if n := stats.Retries.Load(); n != 0 {
		t.Errorf("%d requests were retried", n)
	}
	testWriteConditions(t, target, w) // last, because a rejected write may cost a connection and a retry
	checkRecreation(t, w)
	checkRandomWrites(t, newRand(t), s, w, lacks.deletedKeys)
}

// probe returns the capabilities of s, and checks which conditions it does not enforce.
func probe(t *testing.T, s *s3.Store, want []string) objstore.Capabilities {
	w := s.Writer(retryFor(time.Minute))
	hasSwap := !slices.Contains(want, objstore.PutCreate) && !slices.Contains(want, objstore.PutReplace)
	found, err := objstore.Probe(t.Context(), w, objstore.ProbeOptions{Register: hasSwap})
	check(t, err)
	t.Logf("capabilities: %q", found)
	var unenforced []string
	for _, c := range found.List() {
		if c.Form == objstore.Unenforced {
			unenforced = append(unenforced, c.Condition)
		}
	}
	if !slices.Equal(unenforced, want) {
		t.Errorf("the server does not enforce %q, want %q", unenforced, want)
	}
	return found
}

func testWriteConditions(t *testing.T, target objstoretest.Target, w objstore.Writer) {
	check(t, target.Put("existing", []byte("data")))
	for _, size := range []int{100, twoParts} {
		for _, stale := range []string{"", "other"} {
			_, err := w.Put(t.Context(), "existing", section(make([]byte, size)), stale, objstore.Saved{})
			if !errors.Is(err, objstore.ErrChanged) {
				t.Errorf("Put of %d bytes over version %q: %v, want ErrChanged", size, stale, err)
			}
		}
	}
}

// testVersions reads listed versions after their keys were overwritten or deleted.
func testVersions(t *testing.T, target objstoretest.Target, versioned bool) {
	s := target.Store.(*s3.Store)
	for _, key := range []string{"a b+c", "deleted", "d/e"} {
		check(t, errors.Join(target.Put(key, []byte("older")), target.Put(key, []byte(key))))
	}
	check(t, target.Delete("deleted"))
	infos, err := listVersions(t, s)
	if !versioned && errors.Is(err, errors.ErrUnsupported) {
		t.Log(err)
		return
	}
	if err != nil || len(infos) != 2 {
		t.Fatalf("ListVersions = %v, %v, want 2 objects", infos, err)
	}
	for _, info := range infos {
		if head, err := s.Head(t.Context(), info.Key); err != nil || head.ETag != chunk.ContentTag(info.ETag) {
			t.Errorf("Head = %v, %v, want the content tag of %v", head, err, info)
		}
	}
	if versioned {
		check(t, errors.Join(target.Put("a b+c", []byte("newer")), target.Delete("d/e")))
	}
	for _, info := range infos {
		wantContent(t, s, info, info.Key)
	}
}

// testTraversal checks that no file name in a mount of team/ resolves to a key outside it.
func testTraversal(t *testing.T, target objstoretest.Target) {
	check(t, errors.Join(target.Put("team/x", []byte("x")), target.Put("private/x", []byte("secret"))))
	for _, dir := range []string{`team/..\private`, `team/x\..\..\private`, "team/..%2Fprivate", "team/%2E%2E/private"} {
		if info, err := target.Store.Head(t.Context(), dir+"/x"); err == nil {
			t.Errorf("Head = %+v, want an error", info)
		}
		if page, _ := target.Store.List(t.Context(), objstore.ListRequest{Prefix: dir + "/", Delimiter: "/"}); len(page.Objects) > 0 {
			t.Errorf("List(%q) = %+v, want no objects", dir, page.Objects)
		}
	}
}
