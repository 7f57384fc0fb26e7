package console

import (
	"testing"

	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

func TestConvertersKeepEveryField(t *testing.T) {
	rpctest.CheckRoundTrip(t, encodeReport, decodeReport)
}
