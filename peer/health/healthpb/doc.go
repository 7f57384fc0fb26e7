// Package healthpb contains the messages of package health.
package healthpb

//go:generate protoc -I ../../.. --go_out=../../.. --go_opt=paths=source_relative peer/health/healthpb/health.proto
