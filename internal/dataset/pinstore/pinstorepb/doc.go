// Package pinstorepb contains the messages and the service of package pinstore.
package pinstorepb

//go:generate protoc -I ../../../.. --go_out=../../../.. --go_opt=paths=source_relative --go-grpc_out=../../../.. --go-grpc_opt=paths=source_relative internal/dataset/pinstore/pinstorepb/pinstore.proto
