package peer

// The range of peer protocol versions that this build supports. Members without a common version reject each other when
// they join. Add a version for any change that older members would misread.
const (
	ProtocolMin = 10
	ProtocolMax = 11
)

// ProtocolRecordedEncryption is the first version whose members store a journal's files with the encryption that their
// writers have recorded.
const ProtocolRecordedEncryption = 11
