package s3

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/shardwell/shardwell/objstore"
)

// An issuer is a fake credential provider.
type issuer struct {
	ttl   time.Duration // 0 means no expiry
	fail  error
	calls int
}

func (i *issuer) cache() *CredentialCache {
	get := func(context.Context) (aws.Credentials, error) {
		i.calls++
		if i.fail != nil {
			return aws.Credentials{}, i.fail
		}
		v := aws.Credentials{AccessKeyID: fmt.Sprintf("KEY%d", i.calls), SecretAccessKey: "s"}
		if i.ttl > 0 {
			v.CanExpire, v.Expires = true, time.Now().Add(i.ttl)
		}
		return v, nil
	}
	return &CredentialCache{retrieve: get, log: slog.New(slog.DiscardHandler)}
}

// A failing provider causes no errors while the previous keys are valid.
func TestKeysAreRefreshedBeforeTheyExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := &issuer{ttl: time.Hour}
		c := i.cache()
		var expires time.Time
		for range 300 {
			v, err := c.get(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			expires = v.Expires
			if !time.Now().Before(expires) {
				t.Fatalf("expired keys at %v", time.Now())
			}
			time.Sleep(time.Minute)
		}
		synctest.Wait()
		if i.calls != 7 { // one per 48 minutes
			t.Errorf("%d sets of keys in 5 hours", i.calls)
		}
		i.fail = objstore.ErrCredentials
		for time.Until(expires) > 10*time.Second {
			if _, err := c.get(t.Context()); err != nil {
				t.Fatalf("%v before the keys expire: %v", time.Until(expires), err)
			}
			time.Sleep(time.Second)
		}
		time.Sleep(10 * time.Second)
		if _, err := c.get(t.Context()); !errors.Is(err, objstore.ErrCredentials) {
			t.Errorf("after they expired: %v", err)
		}
		synctest.Wait()
		i.fail = nil
		time.Sleep(retryInterval)
		if _, err := c.get(t.Context()); err != nil {
			t.Errorf("after the credential source recovered: %v", err)
		}
	})
}

func TestKeysWithoutExpiryAreReloaded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := &issuer{}
		c := i.cache()
		for range 10 {
			if _, err := c.get(t.Context()); err != nil {
				t.Fatal(err)
			}
			time.Sleep(30 * time.Second)
		}
		synctest.Wait()
		if i.calls != 5 {
			t.Errorf("%d retrievals in 5 minutes", i.calls)
		}
	})
}

func TestFailuresAreCached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := &issuer{fail: objstore.ErrCredentials}
		c := i.cache()
		for range 100 {
			if _, err := c.get(t.Context()); !errors.Is(err, objstore.ErrCredentials) {
				t.Fatal(err)
			}
			time.Sleep(100 * time.Millisecond)
		}
		synctest.Wait()
		if i.calls != 5 {
			t.Errorf("%d retrievals in 10 s", i.calls)
		}
		// A canceled caller gets its context's error.
		time.Sleep(retryInterval)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := c.get(ctx); !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	})
}

func TestWaitingForKeysEndsWithTheContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		get := func(context.Context) (aws.Credentials, error) {
			time.Sleep(10 * time.Second)
			return aws.Credentials{AccessKeyID: "K", SecretAccessKey: "s"}, nil
		}
		c := &CredentialCache{retrieve: get, log: slog.New(slog.DiscardHandler)}
		start := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := c.get(ctx); !errors.Is(err, context.DeadlineExceeded) || time.Since(start) != time.Second {
			t.Errorf("%v after %v", err, time.Since(start))
		}
		if v, err := c.get(t.Context()); err != nil || v.AccessKeyID != "K" || time.Since(start) != 10*time.Second {
			t.Errorf("%+v, %v after %v, want the result of the running retrieval", v, err, time.Since(start))
		}
	})
}

// A timeout kills the helper's children too, and is a transient error.
func TestHungCredentialProcess(t *testing.T) {
	fifo, file := filepath.Join(t.TempDir(), "fifo"), filepath.Join(t.TempDir(), "credentials")
	profile := "[default]\ncredential_process = sh -c 'sleep 1000 3>" + fifo + " | cat'\n"
	if err := errors.Join(syscall.Mkfifo(fifo, 0o600), os.WriteFile(file, []byte(profile), 0o600)); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var child sync.WaitGroup
	defer child.Wait()
	child.Go(func() {
		f, _ := os.Open(fifo) // returns once the child has started
		defer f.Close()
		cancel()
		_, _ = io.Copy(io.Discard, f) // returns once it has exited
	})
	r := resolver{cfg: Config{Credentials: Credentials{Source: SourceFile, File: file}}}
	if _, err := r.retrieve(ctx); !errors.Is(err, ErrCredentialsPending) || objstore.IsPermanent(err) {
		t.Errorf("retrieve: %v, want a transient ErrCredentialsPending", err)
	}
}
