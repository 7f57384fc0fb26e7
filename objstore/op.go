package objstore

// An Op is an operation of a [Store].
type Op uint8

// The operations. They index the counters in [Stats].
const (
	OpGet Op = iota
	OpHead
	OpList
	NumOps

	// OpWrite is any request of a [Writer]. It is not an index into [Stats]; see [WriteStats] instead.
	OpWrite = NumOps + 1
)

// String returns the metric label of o: "get", "head", "list" or "write".
func (o Op) String() string {
	switch o {
	case OpGet:
		return "get"
	case OpHead:
		return "head"
	case OpList:
		return "list"
	case OpWrite:
		return "write"
	}
	return "unknown"
}
