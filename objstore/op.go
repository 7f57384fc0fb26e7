package objstore

// An Op is an operation of a [Store].
type Op uint8

// The operations. They index the counters in [Stats].
const (
	OpGet Op = iota
	OpHead
	OpList
	NumOps
)

// String returns the metric label of o: "get", "head" or "list".
func (o Op) String() string {
	switch o {
	case OpGet:
		return "get"
	case OpHead:
		return "head"
	case OpList:
		return "list"
	}
	return "unknown"
}
