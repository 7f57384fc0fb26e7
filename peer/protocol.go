package peer

// The range of peer protocol versions that this build supports. Members without a common version reject each other when
// they join. Add a version for any change that older members would misread.
const (
	ProtocolMin = 9
	ProtocolMax = 10
)

// ProtocolEvenRing is the first protocol version whose members can place data with ring.LoadBound.
const ProtocolEvenRing = 10
