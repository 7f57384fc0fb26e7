// Package report defines what a node reports about itself. Its types are the messages of its .proto files: the
// components fill them in, the commands print them, and the console renders them.
package report

import (
	"fmt"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/shardwell/shardwell/base/printable"
)

//go:generate protoc -I ../.. --go_out=../.. --go_opt=paths=source_relative --go-grpc_out=../.. --go-grpc_opt=paths=source_relative internal/report/report.proto
//go:generate protoc -I ../.. --go_out=../.. --go_opt=paths=source_relative --go-grpc_out=../.. --go-grpc_opt=paths=source_relative internal/report/contents.proto

// The results of a [Finding].
const (
	OK   = "ok"
	Skip = "skip" // not applicable
	Warn = "warn" // works, but slowly or with a risk
	Fail = "fail" // does not work
)

// The throughput history in a [Report] has one sample per SampleInterval. It covers five minutes and takes about 2 KiB.
const (
	SampleInterval = 5 * time.Second
	HistorySamples = 61
)

// Alone reports whether seeds are configured but none is reachable. A seed with a different secret
// counts as unreachable.
func (x *Seeds) Alone() bool { return x.GetConfigured() > 0 && x.GetReachable() == 0 }

// Shrinkage returns a message that says how far the disk's cache has shrunk. Call it only if ShrunkFromBytes is set.
func (x *Disk) Shrinkage() string {
	return fmt.Sprintf("the cache in %s has shrunk from %s to %s, because its file system lacks free space",
		printable.String(x.Path), humanize.IBytes(uint64(x.ShrunkFromBytes)), humanize.IBytes(uint64(x.BudgetBytes)))
}

// Add multiplies each rate in other by factor, and adds the result to the same rate in x.
func (x *Rates) Add(other *Rates, factor float64) {
	from := other.fields()
	for i, field := range x.fields() {
		*field += int64(factor * float64(*from[i]))
	}
}

func (x *Rates) fields() []*int64 {
	return []*int64{
		&x.Origin, &x.Peers, &x.Read, &x.Local, &x.Missed, &x.ActiveMillis, &x.WaitedMillis, &x.CrossZone,
		&x.CachedOpensPerHour, &x.OriginForMounts, &x.Estimated,
	}
}

// Savings returns the bytes that the cache has saved and the hit ratio, given the bytes that programs read and that the
// origin sent in the same time. The Grafana dashboard repeats this formula.
func Savings(read, sent int64) (saved int64, hitRatio float64) {
	saved = max(0, read-sent)
	return saved, float64(saved) / float64(max(1, read))
}
