package s3_test

import (
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore/objstoretest"
	"github.com/shardwell/shardwell/objstore/s3"
)

func newStore(t *testing.T, cfg s3.Config) *s3.Store {
	t.Helper()
	if cfg.Credentials == (s3.Credentials{}) {
		cfg.Credentials = s3.Credentials{Source: s3.SourceStatic, AccessKey: "AKIDEXAMPLE", SecretKey: "secret"}
	}
	if cfg.Bucket == "" {
		cfg.Bucket = "data"
	}
	if cfg.Proxy == "" {
		cfg.Proxy = "none"
	}
	if cfg.StallTimeout == 0 {
		cfg.StallTimeout = 5 * time.Second
	}
	s, err := s3.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return s
}

func TestConformance(t *testing.T) {
	objstoretest.TestStore(t, func(t *testing.T) objstoretest.Target {
		server := objstoretest.S3Server(t)
		return objstoretest.Target{
			Store: newStore(t, s3.Config{Endpoint: server.URL()}),
			Put: func(key string, data []byte) error {
				_, err := server.PutBytes("data", key, data)
				return err
			},
			Delete: func(key string) error { return server.Delete("data", key) },
			// gofakes3 lacks encoding-type=url, so it cannot list control characters.
			SupportsKey: func(key string) bool { return !strings.ContainsAny(key, "\x07") },
		}
	})
}
