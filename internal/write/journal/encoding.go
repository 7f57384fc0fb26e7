package journal

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/base/varint"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	magic = "shardwell journal 3\n"
	// maxBytes leaves about 380 bytes for the other fields of each operation in a full journal.
	maxBytes = 16 << 20
	// MaxKeyBytes is the maximum length of a key in S3.
	MaxKeyBytes = 1024
	crcBytes    = 4
	// The flags of an operation share a byte with its Kind.
	doneFlag   = 0x80
	appendFlag = 0x40
	linkFlag   = 0x20 // the operation ends with its LinkTarget
)

// ErrUnusable matches the errors for a journal that only an administrator can repair.
var ErrUnusable = errors.New("cannot use the journal")

var (
	// ErrMissing reports that a prefix has no journal.
	ErrMissing = fmt.Errorf("%w: it does not exist: check the latest checkpoint, then mount again", ErrUnusable)
	errDamaged = fmt.Errorf("%w: it is damaged or from another version: use that version, or delete the object, "+
		"which gives up the changes that are not uploaded, and mount again", ErrUnusable)
	errForeign = fmt.Errorf("%w: it was copied from another prefix before the upload had finished: "+
		"run `shardwell sync` there and copy again, or delete the object to use the incomplete copy", ErrUnusable)
)

func (op *Op) fields() ([]*string, []*int64) {
	return []*string{&op.ID, &op.Key, &op.Node, &op.Previous, &op.Sum, &op.Blob.ID, &op.Blob.Holders[0],
			&op.Blob.Holders[1], &op.From, &op.FromVersion, &op.Result},
		[]*int64{&op.Time, &op.PreviousSize, &op.Size, (*int64)(&op.Expires)}
}

// Encode returns the content of the journal object. It consists of a header line, the fields as varints and
// length-prefixed strings, an HMAC-SHA256 and a CRC-32C. The HMAC is all zeros unless s.Authentic is set.
func (s *State) Encode(cfg Config) []byte {
	b := []byte(magic)
	for _, text := range []string{s.Generation, s.Leader, s.Error[:min(len(s.Error), MaxKeyBytes)]} {
		b = varint.AppendText(b, text)
	}
	numbers := []uint64{
		s.Revision, s.Heartbeat, uint64(s.Clock), s.First, uint64(len(s.Ops)), uint64(s.Applied),
	}
	for _, n := range numbers {
		b = varint.Append(b, n)
	}
	b = append(b, byte(s.Health))
	for i := range s.Ops {
		op := &s.Ops[i]
		kind := byte(op.Kind)
		if op.Done {
			kind |= doneFlag
		}
		if op.IsAppend {
			kind |= appendFlag
		}
		if op.LinkTarget != "" {
			kind |= linkFlag
		}
		b = varint.Append(append(b, kind), op.After)
		texts, numbers := op.fields()
		for _, text := range texts {
			b = varint.AppendText(b, *text)
		}
		for _, n := range numbers {
			b = varint.AppendSigned(b, *n)
		}
		if op.LinkTarget != "" {
			b = varint.AppendText(b, op.LinkTarget)
		}
	}
	if s.Authentic {
		b = append(b, cfg.sign(cfg.keys()[0], b)...)
	} else {
		b = append(b, make([]byte, sha256.Size)...)
	}
	return binary.BigEndian.AppendUint32(b, chunk.Checksum(b))
}

// Decode is the inverse of [State.Encode]. If the journal was copied from another prefix, Decode returns an empty state
// if all its operations are applied, and an error if any are pending. All errors match [ErrUnusable].
func Decode(data []byte, cfg Config) (*State, error) {
	end := max(0, len(data)-crcBytes)
	body, ok := bytes.CutPrefix(data[:end], []byte(magic))
	if !ok || binary.BigEndian.Uint32(data[end:]) != chunk.Checksum(data[:end]) {
		return nil, errDamaged
	}
	d := varint.NewDecoder(body)
	text := func() string { return string(d.Text(MaxKeyBytes)) }
	s := &State{Generation: text(), Leader: text(), Error: text(), Revision: d.Number(), Heartbeat: d.Number(),
		Clock: time.Duration(d.AtMost(math.MaxInt64)), First: d.AtMost(math.MaxInt64)}
	s.Ops = make([]Op, d.AtMost(uint64(min(MaxOps, len(body)))))
	s.Applied = int(d.AtMost(uint64(len(s.Ops))))
	s.Health = Health(d.AtMost(uint64(Stuck)))
	for i := range s.Ops {
		s.Ops[i].decode(&d)
	}
	signature := d.Bytes(sha256.Size)
	if !d.Whole() || (len(s.Pending()) > 0 && s.Pending()[0].Done) {
		return nil, errDamaged
	}
	if slices.ContainsFunc(s.Ops, func(op Op) bool { return op.Check(cfg.Prefix) != nil }) {
		if len(s.Pending()) > 0 {
			return nil, errForeign
		}
		s = &State{Generation: s.Generation, Revision: s.Revision, Clock: s.Clock, First: s.End(), Ops: []Op{}}
	}
	s.Authentic = len(s.Ops) == 0 || slices.ContainsFunc(cfg.keys(), func(key []byte) bool {
		return hmac.Equal(signature, cfg.sign(key, data[:end-sha256.Size]))
	})
	return s, nil
}

func (op *Op) decode(d *varint.Decoder) {
	kind := d.Byte()
	op.Kind = Kind(kind &^ (doneFlag | appendFlag | linkFlag))
	op.Done = kind&doneFlag != 0
	op.IsAppend = kind&appendFlag != 0
	op.After = d.Number()
	texts, numbers := op.fields()
	for _, field := range texts {
		*field = string(d.Text(MaxKeyBytes))
	}
	for _, field := range numbers {
		*field = d.Signed()
	}
	if kind&linkFlag != 0 {
		op.LinkTarget = string(d.Text(objstore.MaxTargetBytes))
	}
}

// keys returns at least one key. A cluster without a secret uses the empty one.
func (c Config) keys() [][]byte {
	if c.Keys == nil || len(c.Keys()) == 0 {
		return [][]byte{nil}
	}
	return c.Keys()
}

func (c Config) sign(key, data []byte) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write(varint.AppendText(nil, c.PrefixID))
	mac.Write(data)
	return mac.Sum(nil)
}

// Check returns [objstore.ErrInvalid] unless op is well formed and affects only keys under prefix.
func (op *Op) Check(prefix string) error {
	isDir := op.Kind == MakeDir || op.Kind == RemoveDir
	validKind := op.Kind <= RemoveDir && isDir == strings.HasSuffix(op.Key, "/") && (!op.IsAppend || op.Kind == Put)
	validLink := op.LinkTarget == "" || objstore.IsLink(op.Size, op.LinkTarget)
	validSizes := uint64(op.Size) <= chunk.MaxObjectBytes && uint64(op.PreviousSize) <= chunk.MaxObjectBytes
	hasSource := op.Kind == Copy || op.From != ""
	confined := within(prefix, op.Name()) && (!hasSource || within(prefix, op.From))
	if !validKind || !validLink || !validSizes || !confined {
		return fmt.Errorf("%w: operation on %.200q", objstore.ErrInvalid, op.Key)
	}
	return nil
}

func within(prefix, key string) bool {
	rest, ok := strings.CutPrefix(key, prefix)
	path := "/" + rest + "/"
	isClean := !strings.Contains(path, "//") && !strings.Contains(path, "/./") &&
		!strings.Contains(strings.ReplaceAll(path, `\`, "/"), "/../")
	return ok && len(key) < MaxKeyBytes && rest != objstore.JournalName && isClean
}
