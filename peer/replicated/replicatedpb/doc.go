// Package replicatedpb contains the messages and the service of package replicated.
package replicatedpb

//go:generate protoc -I ../../.. --go_out=../../.. --go_opt=paths=source_relative --go-grpc_out=../../.. --go-grpc_opt=paths=source_relative peer/replicated/replicatedpb/replicated.proto
