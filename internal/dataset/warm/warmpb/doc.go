// Package warmpb contains the generated code for the calls and records of package warm.
package warmpb

//go:generate protoc -I ../../../.. --go_out=../../../.. --go_opt=paths=source_relative --go-grpc_out=../../../.. --go-grpc_opt=paths=source_relative internal/dataset/warm/warmpb/warm.proto
