package archtest

import (
	"flag"
	"fmt"
	"go/ast"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/descriptorpb"
)

// schemaBaseline lists every element of the protobuf schemas that other versions may rely on.
const schemaBaseline = "testdata/schema.txt"

var updateSchema = flag.Bool("update-schema", false, "add new protobuf elements to "+schemaBaseline)

// Nodes of different versions call each other and read each other's saved state, so the schemas may
// only grow. See docs/design/cluster.md.
func TestSchemasOnlyGrow(t *testing.T) {
	data, err := os.ReadFile(schemaBaseline)
	if err != nil {
		t.Fatal(err)
	}
	baseline := strings.FieldsFunc(string(data), func(r rune) bool { return r == '\n' })
	var current []string
	for _, file := range schemaFiles(t) {
		current = append(current, schemaElements(file)...)
	}
	slices.Sort(current)
	for _, element := range missingFrom(current, baseline) {
		t.Errorf("breaking change: %q was removed or changed; keep it and add a new element", element)
	}
	if t.Failed() {
		return
	}
	if *updateSchema {
		if err := os.WriteFile(schemaBaseline, []byte(strings.Join(current, "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	for _, element := range missingFrom(baseline, current) {
		t.Errorf("%q is new: run `make generate`", element)
	}
}

func TestSchemaCheckDetectsBreakingChanges(t *testing.T) {
	type file = descriptorpb.FileDescriptorProto
	files := schemaFiles(t)
	index := slices.IndexFunc(files, func(f *file) bool { return f.GetPackage() == "shardwell.writeback.v1" })
	original := files[index]
	field := func(f *file) *descriptorpb.FieldDescriptorProto { return f.MessageType[0].Field[0] }
	method := func(f *file) *descriptorpb.MethodDescriptorProto { return f.Service[0].Method[0] }
	enum := func(f *file) *descriptorpb.EnumDescriptorProto {
		i := slices.IndexFunc(f.MessageType, func(m *descriptorpb.DescriptorProto) bool { return m.GetName() == "Op" })
		return f.MessageType[i].EnumType[0]
	}
	for name, change := range map[string]func(*file){
		"renamed package":  func(f *file) { f.Package = new("other") },
		"removed message":  func(f *file) { f.MessageType = f.MessageType[:len(f.MessageType)-1] },
		"removed field":    func(f *file) { f.MessageType[0].Field = f.MessageType[0].Field[1:] },
		"renumbered field": func(f *file) { field(f).Number = proto.Int32(99) },
		"retyped field":    func(f *file) { field(f).Type = descriptorpb.FieldDescriptorProto_TYPE_BOOL.Enum() },
		"repeated field":   func(f *file) { field(f).Label = descriptorpb.FieldDescriptorProto_LABEL_REPEATED.Enum() },
		"renumbered value": func(f *file) { enum(f).Value[1].Number = proto.Int32(99) },
		"removed method":   func(f *file) { f.Service[0].Method = f.Service[0].Method[1:] },
		"other response":   func(f *file) { method(f).OutputType = method(f).InputType },
		"streamed method":  func(f *file) { method(f).ServerStreaming = new(true) },
	} {
		changed := proto.CloneOf(original)
		change(changed)
		if len(missingFrom(schemaElements(changed), schemaElements(original))) == 0 {
			t.Errorf("%s: not detected", name)
		}
	}
}

// missingFrom returns the elements of want that have does not contain.
func missingFrom(have, want []string) []string {
	return slices.DeleteFunc(slices.Clone(want), func(element string) bool { return slices.Contains(have, element) })
}

// schemaFiles returns the descriptors that protoc has embedded in the module's generated code. It
// reads the source, so a new schema needs no entry in a list.
func schemaFiles(t *testing.T) []*descriptorpb.FileDescriptorProto {
	t.Helper()
	var files []*descriptorpb.FileDescriptorProto
	for _, f := range module(t) {
		if !strings.HasSuffix(f.path, ".pb.go") || strings.HasSuffix(f.path, "_grpc.pb.go") {
			continue
		}
		file := new(descriptorpb.FileDescriptorProto)
		err := proto.Unmarshal(rawDescriptor(f.syntax), file)
		if err != nil || file.GetPackage() == "" {
			t.Fatalf("%s: no descriptor: %v", f.path, err)
		}
		files = append(files, file)
	}
	return files
}

// rawDescriptor concatenates the string literals of the constant file_..._rawDesc.
func rawDescriptor(syntax *ast.File) []byte {
	var raw []byte
	for node := range ast.Preorder(syntax) {
		spec, ok := node.(*ast.ValueSpec)
		if !ok || !strings.HasSuffix(spec.Names[0].Name, "_rawDesc") {
			continue
		}
		for node := range ast.Preorder(spec) {
			literal, ok := node.(*ast.BasicLit)
			if ok {
				text, _ := strconv.Unquote(literal.Value) // the file has been parsed
				raw = append(raw, text...)
			}
		}
	}
	return raw
}

// schemaElements describes each message, field, enum value and method of a file in one line.
func schemaElements(file *descriptorpb.FileDescriptorProto) []string {
	elements := typeElements(file.GetPackage(), file.GetMessageType(), file.GetEnumType())
	stream := map[bool]string{true: "stream "}
	for _, service := range file.GetService() {
		for _, m := range service.GetMethod() {
			elements = append(elements, fmt.Sprintf("%s.%s.%s rpc (%s%s) returns (%s%s)",
				file.GetPackage(), service.GetName(), m.GetName(),
				stream[m.GetClientStreaming()], m.GetInputType(), stream[m.GetServerStreaming()], m.GetOutputType()))
		}
	}
	return elements
}

func typeElements(
	scope string, messages []*descriptorpb.DescriptorProto, enums []*descriptorpb.EnumDescriptorProto,
) []string {
	var elements []string
	for _, enum := range enums {
		for _, v := range enum.GetValue() {
			elements = append(elements, fmt.Sprintf("%s.%s.%s = %d", scope, enum.GetName(), v.GetName(), v.GetNumber()))
		}
	}
	for _, message := range messages {
		name := scope + "." + message.GetName()
		elements = append(elements, name+" message")
		for _, f := range message.GetField() {
			elements = append(elements, fmt.Sprintf("%s.%s = %d %s", name, f.GetName(), f.GetNumber(), fieldType(message, f)))
		}
		elements = append(elements, typeElements(name, message.GetNestedType(), message.GetEnumType())...)
	}
	return elements
}

func fieldType(message *descriptorpb.DescriptorProto, f *descriptorpb.FieldDescriptorProto) string {
	name := f.GetTypeName()
	if name == "" {
		name = strings.ToLower(strings.TrimPrefix(f.GetType().String(), "TYPE_"))
	}
	switch {
	case f.GetLabel() == descriptorpb.FieldDescriptorProto_LABEL_REPEATED:
		return "repeated " + name
	case f.OneofIndex != nil:
		return name + " in oneof " + message.GetOneofDecl()[f.GetOneofIndex()].GetName()
	}
	return name
}

// With gob, a renamed field silently decodes as zero, and no test can see the schema.
func TestNothingUsesGob(t *testing.T) {
	for _, f := range module(t) {
		if slices.Contains(f.imports(), "encoding/gob") {
			t.Errorf("%s: use protobuf instead of encoding/gob", f.path)
		}
	}
}
