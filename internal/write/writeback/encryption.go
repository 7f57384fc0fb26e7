package writeback

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer"
	"github.com/shardwell/shardwell/peer/member"
)

// writerWith returns a writer with l's credentials and the encryption e. Unless e is recorded, it uses l's own.
func (l *link) writerWith(e objstore.Encryption, recorded bool) (objstore.Publisher, error) {
	a := l.Access
	if recorded {
		a.Encryption = e
	}
	return a.writer(l.origins)
}

// needsWriterForEncryption reports whether op stores a file whose encryption only its writing node knows. That node
// then uploads the file, however small it is.
func (l *link) needsWriterForEncryption(op *journal.Op) bool {
	_, recorded := op.Encryption()
	return !recorded && op.Kind == journal.Put && op.Blob.ID != "" && l.Bucket.Scheme() == chunk.SchemeS3
}

// ignoresEncryption reports whether leader has a version that would store change without the encryption that it needs.
func (s *Service) ignoresEncryption(leader string, change journal.Change) bool {
	return change.IsEncrypted() && s.predatesEncryption(leader)
}

// predatesEncryption reports whether node is another member whose version ignores the encryption in an operation.
func (s *Service) predatesEncryption(node string) bool {
	return slices.ContainsFunc(s.cfg.Members(), func(m member.Member) bool { return m.ID == node && s.isOld(m) })
}

func (s *Service) isOld(m member.Member) bool {
	return m.ID != s.self && m.Protocol < peer.ProtocolRecordedEncryption
}

// errMixedEncryption refuses a mount whose files a node of version 0.6 might store with another encryption.
var errMixedEncryption = errors.New("another mount of this prefix has used a different encryption, and nodes of " +
	"version 0.6 could apply it to the files of this one: give all mounts the same --sse, use another prefix, or " +
	"upgrade all nodes first")

// checkEncryption returns errMixedEncryption if a member ignores recorded encryptions, and the prefix is used without
// that of w. Such a member becomes the leader if the writer crashes. The journal object has the encryption of the mount
// that wrote it last, which is the only trace that 0.6 leaves of its setting.
func (s *Service) checkEncryption(ctx context.Context, w objstore.Publisher, prefix string) error {
	comparer, ok := w.(objstore.EncryptionComparer)
	if !ok || !slices.ContainsFunc(s.cfg.Members(), s.isOld) {
		return nil
	}
	lacks, err := comparer.LacksEncryption(ctx, prefix+objstore.JournalName)
	if lacks {
		return errMixedEncryption
	}
	return err
}

// uploaders returns the nodes that may upload op, in order of preference. The last one is this node.
func (s *Service) uploaders(op *journal.Op) []string {
	nodes := []string{op.Blob.Holders[0], op.Blob.Holders[1], s.self}
	if e, _ := op.Encryption(); e.Algorithm != "" {
		return slices.DeleteFunc(nodes, s.predatesEncryption)
	}
	return nodes
}

// encryptionNote marks the errors that the encryption of a change may have caused. [Client.Discard] looks for it in the
// journal, which has only the text of an error.
const encryptionNote = "the file's encryption is "

// describe returns the KMS key of e, or else its algorithm.
func describe(e objstore.Encryption) string {
	return cmp.Or(e.KeyID, e.Algorithm, "the bucket's default")
}

// A foreignKeyError reports that the leader's credentials were denied a write with the encryption of another node's
// mount.
type foreignKeyError struct {
	error
	writer string // the ID of that node
}

func (e foreignKeyError) Unwrap() error { return e.error }

// handOver makes node the leader. No request of ld may be running. If node is gone or has no access either, the upload
// fails as usual, and other nodes take their turns.
func (ld *leader) handOver(ctx context.Context, node string) {
	if ld.service.isAlive(node) {
		_ = ld.renew(ctx, func(s *journal.State) { s.Leader = node })
	}
}
