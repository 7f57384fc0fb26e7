// Package seedpb contains the messages and the service of package seed.
package seedpb

//go:generate protoc -I ../../../.. --go_out=../../../.. --go_opt=paths=source_relative --go-grpc_out=../../../.. --go-grpc_opt=paths=source_relative internal/dataset/seed/seedpb/seed.proto
