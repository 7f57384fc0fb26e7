// Package ratelimitpb contains the messages and the service of package ratelimit.
package ratelimitpb

//go:generate protoc -I ../../.. --go_out=../../.. --go_opt=paths=source_relative --go-grpc_out=../../.. --go-grpc_opt=paths=source_relative peer/ratelimit/ratelimitpb/ratelimit.proto
