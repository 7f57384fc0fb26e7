//go:build conformance

package cloud_test

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/cloud"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

// An emulator is a running server.
type emulator struct {
	cloud.Config
	makeBucket  func(t *testing.T, name string)
	defects     defects
	skipListing func(objstore.ListRequest) bool
	buckets     int
}

// start runs a command, in which $PORT is a free port, and returns the URL of that port once it is open.
func start(t *testing.T, command string) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	address := listener.Addr().String()
	check(t, listener.Close())
	_, port, _ := net.SplitHostPort(address)
	args := strings.Fields(strings.ReplaceAll(command, "$PORT", port))
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir = t.TempDir()
	cmd.Env = append(os.Environ(), "AZURITE_ACCOUNTS=account:c2VjcmV0")
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(t, cmd.Start())
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
	for deadline := time.Now().Add(2 * time.Minute); ; time.Sleep(50 * time.Millisecond) {
		conn, err := net.Dial("tcp", address)
		if err == nil {
			conn.Close()
			return "http://" + address
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s: %v", args[0], err)
		}
	}
}

func (e *emulator) newBucket(t *testing.T) (*cloud.Store, string) {
	e.buckets++
	name := fmt.Sprint("bucket", e.buckets)
	e.makeBucket(t, name)
	return open(t, e.Config, name), name
}

func (e *emulator) newTarget(t *testing.T) objstoretest.Target {
	s, name := e.newBucket(t)
	bucket, err := connect(t, e.Config).Bucket(name)
	check(t, err)
	return objstoretest.Target{
		Store: s,
		Put: func(key string, data []byte) error {
			current, _ := s.Head(t.Context(), key)
			_, err := newWriter(s).Put(t.Context(), key, section(string(data)), current.ETag, objstore.Saved{})
			return err
		},
		Delete:      func(key string) error { return newWriter(s).Delete(t.Context(), key, "", objstore.AnyObject) },
		SkipListing: e.skipListing,
		SupportsKey: func(key string) bool { return bucket.CheckName(key) == nil },
	}
}

// run runs the tests that every emulator must pass.
func (e *emulator) run(t *testing.T) {
	objstoretest.TestStore(t, e.newTarget)
	for name, test := range map[string]func(*testing.T, *cloud.Store){
		"Conditions": func(t *testing.T, s *cloud.Store) { testConditions(t, s, e.defects, 60) },
		"Register":   testRegister,
		"MoveDir":    testMoveDir,
		"Links":      testLinks,
	} {
		t.Run(name, func(t *testing.T) {
			s, _ := e.newBucket(t)
			test(t, s)
		})
	}
	_, err := open(t, e.Config, "missing").List(t.Context(), objstore.ListRequest{})
	if !errors.Is(err, objstore.ErrNoBucket) {
		t.Errorf("missing bucket: %v", err)
	}
}

// TestServersGCS needs fake-gcs-server in PATH.
func TestServersGCS(t *testing.T) {
	endpoint := start(t, "fake-gcs-server -scheme http -host 127.0.0.1 -port $PORT -backend memory -log-level error")
	e := &emulator{Scheme: "gs", Endpoint: endpoint}
	e.defects.ignoresConditions = true
	// It repeats subdirectories on several pages.
	e.skipListing = func(r objstore.ListRequest) bool { return r.Delimiter != "" && r.Limit > 0 && r.Limit < 1000 }
	post := func(t *testing.T, path string, body []byte) {
		res, err := http.Post(endpoint+path, "application/json", bytes.NewReader(body))
		check(t, err)
		check(t, res.Body.Close())
	}
	e.makeBucket = func(t *testing.T, name string) { post(t, "/storage/v1/b", fmt.Appendf(nil, `{"name": %q}`, name)) }
	e.run(t)
	t.Run("Gzip", func(t *testing.T) {
		s, name := e.newBucket(t)
		var stored bytes.Buffer
		compressor := gzip.NewWriter(&stored)
		fmt.Fprint(compressor, strings.Repeat("text", 1000))
		check(t, compressor.Close())
		post(t, "/upload/storage/v1/b/"+name+"/o?uploadType=media&contentEncoding=gzip&name=k", stored.Bytes())
		info, err := s.Head(t.Context(), "k")
		check(t, err)
		info, err = newWriter(s).Move(t.Context(), info, "moved", "")
		check(t, err)
		got, err := get(t, s, "moved", info.ETag, 3, info.Size-3)
		if got != stored.String()[3:] {
			t.Errorf("got %d of %d bytes, %v", len(got), stored.Len()-3, err)
		}
	})
}

// TestServersAzure needs Azurite in PATH.
func TestServersAzure(t *testing.T) {
	endpoint := start(t, "azurite-blob --blobPort $PORT --inMemoryPersistence --silent --skipApiVersionCheck "+
		"--disableTelemetry") + "/account"
	e := &emulator{Scheme: "az", Endpoint: endpoint, Key: accountKey}
	e.defects.countsBlocks = true
	e.makeBucket = func(t *testing.T, name string) {
		credential, err := container.NewSharedKeyCredential("account", "c2VjcmV0")
		check(t, err)
		client, err := container.NewClientWithSharedKeyCredential(endpoint+"/"+name, credential, nil)
		check(t, err)
		_, err = client.Create(t.Context(), nil)
		check(t, err)
	}
	e.run(t)
	t.Run("Access", func(t *testing.T) {
		s, name := e.newBucket(t)
		info, err := newWriter(s).Put(t.Context(), "dir/a b", section("data"), "", objstore.Saved{})
		check(t, err)
		signed, err := s.Presign(t.Context(), info.Key, info.ETag, time.Minute)
		check(t, err)
		owner := open(t, cloud.Config{Scheme: "az", Endpoint: endpoint, Anonymous: true}, name)
		if got, err := get(t, owner.WithPresignedURL(chunk.NewPresignedURL(signed)), info.Key, info.ETag, 0, 4); got != "data" {
			t.Errorf("presigned: %q, %v", got, err)
		}
		wrong := open(t, cloud.Config{Scheme: "az", Endpoint: endpoint, Key: `{"account_key": "d3Jvbmc="}`}, name)
		for _, stranger := range []*cloud.Store{owner, wrong} {
			if _, err := stranger.Head(t.Context(), info.Key); !errors.Is(err, objstore.ErrPermission) {
				t.Errorf("without the key: %v", err)
			}
		}
	})
}
