package csi

import (
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Two failures that differ only in the request ID produce the same event text.
func TestRequestIDsAreRemoved(t *testing.T) {
	var messages []string
	for _, id := range []string{"AJNN66N8EQ094JSV", "PN5TTRMLYBYC1DKX"} {
		err := withoutRequest(status.Error(codes.NotFound, "no such bucket: list s3://nope/: status 404 NoSuchBucket: It does not exist. (request "+id+"): more"))
		if status.Code(err) != codes.NotFound {
			t.Errorf("code is %v", status.Code(err))
		}
		messages = append(messages, status.Convert(err).Message())
	}
	if want := "no such bucket: list s3://nope/: status 404 NoSuchBucket: It does not exist.: more"; messages[0] != want || messages[1] != want {
		t.Errorf("messages = %q", messages)
	}
	if withoutRequest(nil) != nil {
		t.Error("withoutRequest(nil) != nil")
	}
}
