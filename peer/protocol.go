package peer

// The range of peer protocol versions that this build supports. Members without a common version
// reject each other when they join. Increment it for any change that older members would misread.
const (
	ProtocolMin = 8
	ProtocolMax = 9
)

// ProtocolLinks is the first version whose members can read a journal with symbolic links.
const ProtocolLinks = 9
