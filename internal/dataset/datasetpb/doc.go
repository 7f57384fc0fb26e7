// Package datasetpb contains the messages, the service and the saved state of package dataset.
package datasetpb

//go:generate protoc -I ../../.. --go_out=../../.. --go_opt=paths=source_relative --go-grpc_out=../../.. --go-grpc_opt=paths=source_relative internal/dataset/datasetpb/dataset.proto
