package report

import (
	"encoding/json"
	"math/rand/v2"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// fill sets most fields of m. Its strings are arbitrary bytes.
func fill(m protoreflect.Message, r *rand.Rand) {
	random := func(zero protoreflect.Value) protoreflect.Value {
		switch v := zero.Interface().(type) {
		case protoreflect.Message:
			fill(v, r)
		case string:
			return protoreflect.ValueOf(string([]byte{byte(r.Int()), byte(r.Int())}))
		case int64:
			return protoreflect.ValueOf(r.Int64N(1 << 36)) // a valid time
		case float64:
			return protoreflect.ValueOf(r.Float64())
		}
		return zero
	}
	for i := range m.Descriptor().Fields().Len() {
		for range r.IntN(4) {
			switch field := m.Descriptor().Fields().Get(i); {
			case field.IsList():
				list := m.Mutable(field).List()
				list.Append(random(list.NewElement()))
			case field.IsMap():
				entries := m.Mutable(field).Map()
				entries.Set(protoreflect.ValueOf("key").MapKey(), random(entries.NewValue()))
			default:
				m.Set(field, random(m.NewField(field)))
			}
		}
	}
}

// Any document can be sent, and says the same on the wire as in JSON.
func TestEncodingsAgree(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	for range 50 {
		for _, m := range []proto.Message{new(Status), new(MountStatus), new(Diagnosis)} {
			parsed := proto.Clone(m)
			fill(m.ProtoReflect(), r)
			text, err := json.Marshal(JSON(m))
			if err != nil {
				t.Fatal(err)
			}
			if _, err := proto.Marshal(ToValidUTF8(m)); err != nil {
				t.Fatalf("%s: %v", text, err)
			}
			if err := protojson.Unmarshal(text, parsed); err != nil || !proto.Equal(parsed, m) {
				t.Fatalf("%s is not %v: %v", text, m, err)
			}
		}
	}
}
