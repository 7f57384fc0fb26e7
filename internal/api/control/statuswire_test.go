package control

import (
	"testing"

	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

func TestConvertersKeepEveryField(t *testing.T) {
	rpctest.CheckRoundTrip(t, EncodeCredentials, DecodeCredentials)
}

func TestStatusWithBinaryKey(t *testing.T) {
	c := serve(t, &fakeNode{status: &report.Status{SkippedKeys: []*report.SkippedKey{{Key: "a\xff\xfe"}}}})
	st, err := c.Status(t.Context())
	if err != nil || st.SkippedKeys[0].Key != "a\ufffd\ufffd" {
		t.Errorf("got %+v, %v", st, err)
	}
}
