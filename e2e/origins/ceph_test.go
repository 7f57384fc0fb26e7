//go:build conformance

package origins_test

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

// TestCeph runs real mounts against Ceph's gateway, which e2e/ceph/setup provides.
func TestCeph(t *testing.T) {
	port := unusedPort(t)
	s := newS3Test(t, httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: "127.0.0.1:" + port}))
	client := s.startCeph(port)
	s.stored = func(key string) []byte {
		object, err := client.GetObject(t.Context(), "data", key, minio.GetObjectOptions{})
		s.ok(err)
		defer object.Close()
		data, err := io.ReadAll(object)
		if minio.ToErrorResponse(err).StatusCode == http.StatusNotFound {
			return nil
		}
		s.ok(err)
		return data
	}
	s.addNodes()
	want := s3Expectation{form: "If-Match: ETAG", gap: "conflicting saves"}
	s.checkSaves("bucket", want)
	s.checkSaves("peer", want)
}

func unusedPort(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	return strconv.Itoa(l.Addr().(*net.TCPAddr).Port)
}

// startCeph runs a gateway with the keys of the cluster's origin, and creates the bucket.
func (s s3Test) startCeph(port string) *minio.Client {
	o := s.c.Origin
	script := filepath.Join(s.c.Tools.Root, "e2e", "ceph", "gateway")
	cmd := exec.CommandContext(s.Context(), script, port, unusedPort(s.T), s.TempDir())
	cmd.Env = append(os.Environ(), "AWS_ACCESS_KEY_ID="+o.AccessKey, "AWS_SECRET_ACCESS_KEY="+o.SecretKey)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	var output bytes.Buffer
	cmd.Stdout = &output
	cmd.Stderr = &output
	s.ok(cmd.Start())
	exited := make(chan struct{})
	go func() {
		_ = cmd.Wait() // killed when the test ends
		close(exited)
	}()
	s.Cleanup(func() { <-exited })

	keys := credentials.NewStaticV4(o.AccessKey, o.SecretKey, "")
	client, err := minio.New("127.0.0.1:"+port, &minio.Options{Creds: keys, Region: "us-east-1"})
	s.ok(err)
	for client.MakeBucket(s.Context(), "data", minio.MakeBucketOptions{}) != nil {
		select {
		case <-exited:
			s.ok(fmt.Errorf("the gateway has exited:\n%s", &output))
		case <-time.After(100 * time.Millisecond):
		}
	}
	return client
}
