// Package replicapb contains the messages and the service of package blobstore.
package replicapb

//go:generate protoc -I ../../../.. --go_out=../../../.. --go_opt=paths=source_relative --go-grpc_out=../../../.. --go-grpc_opt=paths=source_relative internal/write/blobstore/replicapb/replica.proto
