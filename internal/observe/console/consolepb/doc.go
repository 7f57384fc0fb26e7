// Package consolepb contains the generated code for the service of package console.
package consolepb

//go:generate protoc -I ../../../.. --go_out=../../../.. --go_opt=paths=source_relative --go-grpc_out=../../../.. --go-grpc_opt=paths=source_relative internal/observe/console/consolepb/console.proto
