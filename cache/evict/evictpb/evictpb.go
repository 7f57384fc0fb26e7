// Package evictpb encodes the types of package evict for other processes.
package evictpb

import "github.com/shardwell/shardwell/cache/evict"

//go:generate protoc -I ../../.. --go_out=../../.. --go_opt=paths=source_relative cache/evict/evictpb/evict.proto

// EncodeDataset returns the message for ds.
func EncodeDataset(ds evict.Dataset) *Dataset {
	return &Dataset{Origin: []byte(ds.Origin), Bucket: []byte(ds.Bucket), Prefix: []byte(ds.Prefix)}
}

// DecodeDataset is the inverse of [EncodeDataset]. It returns the zero dataset for nil.
func DecodeDataset(m *Dataset) evict.Dataset {
	return evict.Dataset{Origin: string(m.GetOrigin()), Bucket: string(m.GetBucket()), Prefix: string(m.GetPrefix())}
}
