package s3_test

// These tests run minio-go alone. Each shows a limit that the package comment gives as the reason for
// code in this package. If one fails after an upgrade, that code may no longer be needed.

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

// handlerTransport serves requests without a network.
type handlerTransport http.HandlerFunc

func (h handlerTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	recorder := httptest.NewRecorder()
	h(recorder, req)
	return recorder.Result(), nil
}

func newCoreAt(t *testing.T, host, region string, transport http.RoundTripper) *minio.Core {
	core, err := minio.NewCore(host, &minio.Options{
		Creds: credentials.NewStaticV4("key", "secret", ""), Transport: transport, Region: region, MaxRetries: 1,
	})
	check(t, err)
	core.SetS3EnableDualstack(false)
	return core
}

func newCore(t *testing.T, respond handlerTransport) *minio.Core {
	return newCoreAt(t, "s3.example.com", "us-east-1", respond)
}

func TestMinioCannotCancelListing(t *testing.T) {
	core := newCore(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Context().Done() != nil {
			t.Errorf("%s can be canceled", r.URL)
		}
		page(w, "")
	})
	_, err := core.ListObjectsV2("data", "", "", "", "/", 1)
	check(t, err)
	_, err = core.ListObjects("data", "", "", "/", 1)
	check(t, err)
}

// TestListQuirks, TestListRejectsInvalidResponses and TestIncompleteListingResponses give the same
// kinds of response to a Store.
func TestMinioMisreadsListings(t *testing.T) {
	list := func(body string) (minio.ListBucketV2Result, error) {
		core := newCore(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, body) })
		return core.ListObjectsV2("data", "", "", "", "/", 1000)
	}
	for _, incomplete := range []string{
		"<Error><Code>SlowDown</Code></Error>",
		"<ListAllMyBucketsResult/>",
		"<ListBucketResult><NextContinuationToken>t</NextContinuationToken></ListBucketResult>",
	} {
		result, err := list(incomplete)
		if err != nil || result.IsTruncated {
			t.Errorf("%s is no longer taken for a complete listing: %v", incomplete, err)
		}
	}
	for _, usable := range []string{
		entry("a\x01b"),
		"<EncodingType>url</EncodingType>" + prefix("100% sure/"),
		"<IsTruncated>true</IsTruncated><NextMarker>a</NextMarker>" + entry("a"),
	} {
		if _, err := list("<ListBucketResult>" + usable + "</ListBucketResult>"); err == nil {
			t.Errorf("%q is no longer rejected", usable)
		}
	}
}

func TestMinioDoesNotPageVersions(t *testing.T) {
	requests := 0
	core := newCore(t, func(w http.ResponseWriter, _ *http.Request) {
		requests++
		fmt.Fprintf(w, "<ListVersionsResult><IsTruncated>%t</IsTruncated></ListVersionsResult>", requests < 3)
	})
	for object := range core.ListObjectsIter(t.Context(), "data", minio.ListObjectsOptions{WithVersions: true}) {
		check(t, object.Err)
	}
	if requests != 3 {
		t.Errorf("%d requests, want all 3 pages in one call", requests)
	}
}

func TestMinioLosesErrorDetails(t *testing.T) {
	remove := func(respond handlerTransport) minio.ErrorResponse {
		err := newCore(t, respond).RemoveObject(t.Context(), "data", "key", minio.RemoveObjectOptions{})
		return minio.ToErrorResponse(err)
	}
	notS3 := remove(func(w http.ResponseWriter, r *http.Request) { http.NotFound(w, r) })
	if notS3.Code != "NoSuchKey" {
		t.Errorf("code of a plain 404 = %q, want the invented NoSuchKey", notS3.Code)
	}
	throttled := remove(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Retry-After", "86")
		writeError(w, 403, "QpsLimitExceeded", "")
	})
	if text := fmt.Sprintf("%#v", throttled); strings.Contains(text, "86") {
		t.Errorf("%s has Retry-After", text)
	}
}

func TestMinioSleepsAfterLastAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		core := newCore(t, func(w http.ResponseWriter, _ *http.Request) { writeError(w, 503, "SlowDown", "") })
		start := time.Now()
		_, err := core.StatObject(t.Context(), "data", "key", minio.StatObjectOptions{})
		if err == nil || time.Since(start) == 0 {
			t.Errorf("returned %v without a delay", err)
		}
	})
}

func TestMinioReadsWithoutLimit(t *testing.T) {
	const size = 5 << 20
	core := newCore(t, func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "<Result><UploadId>%s</UploadId></Result>", strings.Repeat("x", size))
	})
	id, err := core.NewMultipartUpload(t.Context(), "data", "key", minio.PutObjectOptions{})
	if len(id) != size {
		t.Errorf("read %d bytes of %d: %v", len(id), size, err)
	}
}

func TestMinioAcceptsFailedCopy(t *testing.T) {
	core := newCore(t, func(w http.ResponseWriter, _ *http.Request) { writeError(w, 200, "InternalError", "") })
	_, err := core.CopyObject(t.Context(), "data", "a", "data", "b", nil,
		minio.CopySrcOptions{}, minio.PutObjectOptions{})
	check(t, err)
}

func TestMinioRejectsUsableResponses(t *testing.T) {
	for name, value := range map[string]string{"Expires": "0", "Last-Modified": ""} {
		core := newCore(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Last-Modified", modified.Format(http.TimeFormat))
			w.Header().Set(name, value)
		})
		if _, err := core.StatObject(t.Context(), "data", "key", minio.StatObjectOptions{}); err == nil {
			t.Errorf("%s: %q is no longer rejected", name, value)
		}
	}
	core := newCore(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusOK) })
	if err := core.RemoveObject(t.Context(), "data", "key", minio.RemoveObjectOptions{}); err == nil {
		t.Error("status 200 for a DELETE is no longer rejected")
	}
}

func TestMinioCannotExpressRequests(t *testing.T) {
	var sent *http.Request
	record := handlerTransport(func(w http.ResponseWriter, r *http.Request) {
		sent = r
		object(w, r, "e1", nil)
	})
	stat := func(ctx context.Context, core *minio.Core, key string) error {
		_, err := core.StatObject(ctx, "data", key, minio.StatObjectOptions{})
		return err
	}
	for host, region := range map[string]string{
		"s3.xx-brandnew-7.amazonaws.com": "xx-brandnew-7", "s3.dualstack.us-east-2.amazonaws.com": "us-east-2",
	} {
		check(t, stat(t.Context(), newCoreAt(t, host, region, record), "key"))
		if sent.URL.Host == "data."+host {
			t.Errorf("%s is no longer replaced", host)
		}
	}
	core := newCore(t, record)
	if err := stat(t.Context(), core, " "); err == nil {
		t.Error("a blank key is no longer rejected")
	}
	payer := minio.PutObjectOptions{UserMetadata: map[string]string{"X-Amz-Request-Payer": "requester"}}
	_, err := core.PutObject(t.Context(), "data", "key", io.MultiReader(), 0, "", "", payer)
	check(t, err)
	if sent.Header.Get("X-Amz-Request-Payer") != "" {
		t.Error("PutObject can now accept requester-pays charges")
	}
	for field := range reflect.TypeFor[minio.RemoveObjectOptions]().Fields() {
		name := strings.ToLower(field.Name)
		if strings.Contains(name, "match") || strings.Contains(name, "header") {
			t.Errorf("RemoveObjectOptions.%s may allow a conditional delete", field.Name)
		}
	}
}
