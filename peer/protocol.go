package peer

// The range of peer protocol versions that this build supports. Members without a common version
// reject each other when they join. Increment it for any change that older members would misread.
const (
	ProtocolMin = 8
	ProtocolMax = 8
)
