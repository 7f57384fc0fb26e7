// Package writebackpb contains the messages and the service of package writeback.
package writebackpb

//go:generate protoc -I ../../../.. --go_out=../../../.. --go_opt=paths=source_relative --go-grpc_out=../../../.. --go-grpc_opt=paths=source_relative internal/write/writeback/writebackpb/writeback.proto
