package replicated

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/shardwell/shardwell/peer/replicated/replicatedpb"
)

// A Codec converts the keys and values of a [Map] to and from one protobuf message type. The message type of a map must
// not change between releases.
type Codec[K comparable, V any] struct {
	encode func(K, V) (*anypb.Any, error)
	decode func(*anypb.Any) (K, V, error)
}

// NewCodec returns the codec for message type M. For a deleted key, encode receives the zero value of V.
func NewCodec[K comparable, V any, M proto.Message](encode func(K, V) M, decode func(M) (K, V)) Codec[K, V] {
	return Codec[K, V]{
		encode: func(key K, value V) (*anypb.Any, error) { return anypb.New(encode(key, value)) },
		decode: func(item *anypb.Any) (K, V, error) {
			var zero M
			message := zero.ProtoReflect().Type().New().Interface().(M)
			err := item.UnmarshalTo(message)
			key, value := decode(message)
			return key, value, err
		},
	}
}

func encodeEntries[K comparable, V any](entries []Entry[K, V], now time.Time) *replicatedpb.Entries {
	message := &replicatedpb.Entries{Time: timestamppb.New(now)}
	for _, e := range entries {
		message.Entries = append(message.Entries, &replicatedpb.Entry{
			Item:    e.item,
			Version: e.Version,
			Ttl:     durationpb.New(e.TTL),
			Expires: timestamppb.New(e.Expires),
		})
	}
	return message
}

// encoded returns the whole map as a message.
func (m *Map[K, V]) encoded() *replicatedpb.Entries { return encodeEntries(m.Entries(), time.Now()) }

func (m *Map[K, V]) decodeEntries(message *replicatedpb.Entries) ([]Entry[K, V], error) {
	var entries []Entry[K, V]
	for _, e := range message.GetEntries() {
		key, value, err := m.cfg.Codec.decode(e.GetItem())
		if err != nil {
			return nil, fmt.Errorf("malformed entry of map %s: %w", m.cfg.Name, err)
		}
		entries = append(entries, Entry[K, V]{
			Key:     key,
			Value:   value,
			Version: e.GetVersion(),
			TTL:     e.GetTtl().AsDuration(),
			Expires: e.GetExpires().AsTime().Local(),
			item:    e.GetItem(),
		})
	}
	return entries, nil
}
