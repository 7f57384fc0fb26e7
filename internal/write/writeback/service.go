package writeback

import (
	"time"

	"github.com/shardwell/shardwell/internal/write/writeback/writebackpb"
)

const (
	// settledTimeout is short because the response affects only speed.
	settledTimeout = time.Second
	// uploadTimeout lets a holder read the journal before it waits for the upload.
	uploadTimeout = 5 * uploadWait
)

// A server serves the requests of other nodes.
type server struct {
	writebackpb.UnimplementedWriteBackServer
	*Service
}

func (s *Service) peer(member string) writebackpb.WriteBackClient {
	return writebackpb.NewWriteBackClient(s.cfg.Endpoint.Conn(member))
}
