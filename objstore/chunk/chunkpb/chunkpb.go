// Package chunkpb encodes the types of package chunk for other processes.
package chunkpb

import "github.com/shardwell/shardwell/objstore/chunk"

//go:generate protoc -I ../../.. --go_out=../../.. --go_opt=paths=source_relative objstore/chunk/chunkpb/chunk.proto

// EncodeObject returns the message for obj.
func EncodeObject(obj chunk.Object) *Object {
	return &Object{
		Origin:    []byte(obj.Origin),
		Bucket:    []byte(obj.Bucket),
		Key:       []byte(obj.Key),
		Etag:      []byte(obj.ETag),
		SizeBytes: obj.Size,
	}
}

// DecodeObject is the inverse of [EncodeObject]. It does not validate the object.
func DecodeObject(m *Object) chunk.Object {
	return chunk.Object{
		Origin: string(m.GetOrigin()),
		Bucket: string(m.GetBucket()),
		Key:    string(m.GetKey()),
		ETag:   string(m.GetEtag()),
		Size:   m.GetSizeBytes(),
	}
}
