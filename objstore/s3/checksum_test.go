package s3_test

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/objstoretest"
	"github.com/shardwell/shardwell/objstore/s3"
)

// A partRule returns the status of an UploadPart that has a CRC-32C.
type partRule func(correct bool) int

func verifying(correct bool) int {
	if correct {
		return http.StatusOK
	}
	return http.StatusBadRequest
}

// servePartRule returns a writer for a store that follows rule, and the header of the last part.
func servePartRule(t *testing.T, https bool, rule partRule) (*s3.Writer, *atomic.Pointer[http.Header]) {
	last := new(atomic.Pointer[http.Header])
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if r.Method == http.MethodPost {
			fmt.Fprint(w, "<Result><UploadId>1</UploadId></Result>")
			return
		}
		last.Store(&r.Header)
		want := base64.StdEncoding.EncodeToString(binary.BigEndian.AppendUint32(nil, chunk.Checksum(body)))
		got := r.Header.Get("X-Amz-Checksum-Crc32c")
		if got != "" && rule(got == want) != http.StatusOK {
			writeError(w, rule(got == want), "Refused", "")
		}
	}))
	t.Cleanup(server.Close)
	keys := s3.Credentials{Source: s3.SourceStatic, AccessKey: "id", SecretKey: "secret"}
	cfg := s3.Config{Bucket: "data", Region: "us-east-1", Credentials: keys}
	if https {
		server.StartTLS()
		cfg.CAFile = filepath.Join(t.TempDir(), "ca.pem")
		block := &pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}
		if err := os.WriteFile(cfg.CAFile, pem.EncodeToMemory(block), 0o600); err != nil {
			t.Fatal(err)
		}
	} else {
		server.Start()
	}
	cfg.Endpoint = server.URL
	s, err := s3.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return s.Writer(retryFor(time.Minute)), last
}

func sendOnePart(t *testing.T, w *s3.Writer, content io.ReaderAt) error {
	token, err := w.Begin(t.Context(), "k", "", objstore.Saved{})
	if err == nil {
		_, err = w.PutPart(t.Context(), "k", token, objstore.Part{Number: 1, Offset: 7, Size: 300_000}, content)
	}
	return err
}

func TestPartsAreSignedUnlessTheStoreVerifiesCRC(t *testing.T) {
	always := func(status int) partRule { return func(bool) int { return status } }
	for name, c := range map[string]struct {
		https   bool
		rule    partRule
		wantCRC bool
	}{
		"verifies":                {true, verifying, true},
		"verifies without TLS":    {false, verifying, false},
		"ignores":                 {true, always(http.StatusOK), false},
		"rejects the header":      {true, always(http.StatusBadRequest), false},
		"requires a signed body":  {true, always(http.StatusForbidden), false},
		"fails during the probe":  {true, always(http.StatusInternalServerError), false},
		"does not implement them": {true, always(http.StatusNotImplemented), false},
	} {
		w, last := servePartRule(t, c.https, c.rule)
		if err := sendOnePart(t, w, bytes.NewReader(objstoretest.Bytes(1, 400_000))); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		hasCRC := last.Load().Get("X-Amz-Checksum-Crc32c") != ""
		signed := len(last.Load().Get("X-Amz-Content-Sha256")) == 64
		if hasCRC != c.wantCRC || signed == c.wantCRC {
			t.Errorf("%s: CRC %v, signed %v; want the CRC: %v", name, hasCRC, signed, c.wantCRC)
		}
	}
}

// damagedContent has changed since its checksum was computed.
type damagedContent struct{ io.ReaderAt }

func (damagedContent) Checksum(int64, int64) (uint32, error) { return 1, nil }

func TestPartsCarryTheWritersChecksum(t *testing.T) {
	w, _ := servePartRule(t, true, verifying)
	err := sendOnePart(t, w, damagedContent{bytes.NewReader(objstoretest.Bytes(1, 400_000))})
	if !errors.Is(err, objstore.ErrInvalid) {
		t.Errorf("error = %v, want ErrInvalid", err)
	}
}
