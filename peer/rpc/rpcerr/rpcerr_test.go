package rpcerr

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/objstore"
)

// transmit serializes a status error as gRPC does, and decodes it.
func transmit(t *testing.T, encoded error) error {
	t.Helper()
	data, err := proto.Marshal(status.Convert(encoded).Proto())
	if err != nil {
		t.Fatal(err)
	}
	var received spb.Status
	if err := proto.Unmarshal(data, &received); err != nil {
		t.Fatal(err)
	}
	return Decode(status.ErrorProto(&received))
}

func TestErrorsMatchTheSameSentinelsAfterEveryHop(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	sentinels := []error{NewClass("A", codes.Aborted, "same"), NewClass("B", codes.Aborted, "same")}
	for _, s := range standard {
		sentinels = append(sentinels, s.err)
	}
	for range 500 {
		sent := errors.New("cause")
		for range 3 {
			for range random.IntN(3) {
				sent = fmt.Errorf("%w: %w", sentinels[random.IntN(len(sentinels))], sent)
			}
			got := Decode(transmit(t, Encode(Encode(sent))))
			if got.Error() != sent.Error() || !FromHandler(got) || status.Code(got) != codes.Unknown {
				t.Fatalf("sent %q, got %#v", sent, got)
			}
			for _, sentinel := range sentinels {
				if errors.Is(got, sentinel) != errors.Is(sent, sentinel) {
					t.Fatalf("%q: the match with %q changed", sent, sentinel)
				}
			}
			sent = fmt.Errorf("forward: %w", got)
		}
	}
}

func TestFailedCallsKeepTheirCode(t *testing.T) {
	for code := codes.Canceled; code <= codes.Unauthenticated; code++ {
		got := transmit(t, Encode(status.Error(code, "text")))
		if got.Error() != "text" || FromHandler(got) || status.Code(got) != code {
			t.Errorf("%v: got %#v", code, got)
		}
		if errors.Is(got, context.Canceled) != (code == codes.Canceled) ||
			errors.Is(got, context.DeadlineExceeded) != (code == codes.DeadlineExceeded) {
			t.Errorf("%v: wrong context error", code)
		}
		if !FromHandler(transmit(t, Encode(got))) {
			t.Errorf("%v: the failure of a nested call looks like a failure of the outer call", code)
		}
	}
}

func TestOtherResultsAreUnchanged(t *testing.T) {
	if Encode(nil) != nil || Decode(nil) != nil || !errors.Is(Decode(io.EOF), io.EOF) {
		t.Error("nil or io.EOF changed")
	}
}

func TestLongBinaryMessageKeepsClassAndDetails(t *testing.T) {
	sent := fmt.Errorf("%s: %w", strings.Repeat("k\xff", maxMessageBytes), objstore.ErrNotExist)
	got := transmit(t, Encode(sent, durationpb.New(time.Minute)))
	if !errors.Is(got, objstore.ErrNotExist) || len(got.Error()) > maxMessageBytes {
		t.Errorf("got %d bytes: %.20q", len(got.Error()), got)
	}
	details := Details(got)
	if len(details) != 1 || details[0].(*durationpb.Duration).AsDuration() != time.Minute {
		t.Errorf("details: %v", details)
	}
}
