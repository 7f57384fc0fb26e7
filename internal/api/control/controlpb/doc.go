// Package controlpb contains the generated protobuf and gRPC code for package control.
package controlpb

//go:generate protoc --go_out=. --go_opt=paths=source_relative --go-grpc_out=. --go-grpc_opt=paths=source_relative control.proto warm.proto
