package report

import (
	"encoding/json"
	"fmt"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

// ToValidUTF8 replaces invalid UTF-8 in the strings and string lists of m and its nested messages, and returns m. Call
// it before sending m: keys, paths and errors can hold any bytes, and protobuf rejects such a string.
func ToValidUTF8[M proto.Message](m M) M {
	_ = protorange.Range(m.ProtoReflect(), func(path protopath.Values) error { // only this function could fail
		last := path.Index(-1)
		text, _ := last.Value.Interface().(string)
		if utf8.ValidString(text) {
			return nil
		}
		valid := protoreflect.ValueOfString(protoconv.Text(text))
		switch parent := path.Index(-2).Value.Interface().(type) {
		case protoreflect.Message:
			parent.Set(last.Step.FieldDescriptor(), valid)
		case protoreflect.List:
			parent.Set(last.Step.ListIndex(), valid)
		}
		return nil
	})
	return m
}

// JSON wraps m so that encoding/json can encode it. The output has all fields, and lists are never null. Unlike
// protojson, JSON writes 64-bit integers as numbers, so that scripts can use them in arithmetic. Package protojson can
// still parse the output.
func JSON(m proto.Message) json.Marshaler { return jsonMessage{m.ProtoReflect()} }

type jsonMessage struct{ protoreflect.Message }

func (m jsonMessage) MarshalJSON() ([]byte, error) {
	if !m.IsValid() {
		return []byte("null"), nil
	}
	if t, ok := m.Interface().(*timestamppb.Timestamp); ok {
		return t.AsTime().MarshalJSON()
	}
	var members []string
	for i := range m.Descriptor().Fields().Len() {
		field := m.Descriptor().Fields().Get(i)
		var content any // null for an optional field that is not set
		if m.Has(field) || !field.HasOptionalKeyword() {
			content = jsonValue(m.Get(field))
		}
		value, err := json.Marshal(content)
		if err != nil {
			return nil, err
		}
		members = append(members, fmt.Sprintf("%q:%s", field.JSONName(), value))
	}
	return []byte("{" + strings.Join(members, ",") + "}"), nil
}

func jsonValue(value protoreflect.Value) any {
	switch v := value.Interface().(type) {
	case protoreflect.Message:
		return jsonMessage{v}
	case protoreflect.List:
		list := make([]any, v.Len())
		for i := range list {
			list[i] = jsonValue(v.Get(i))
		}
		return list
	case protoreflect.Map:
		entries := make(map[string]any)
		for key, entry := range v.Range {
			entries[key.String()] = jsonValue(entry)
		}
		return entries
	}
	return value.Interface()
}
