// Package peerpb contains the generated code for the metadata calls of package peer.
package peerpb

//go:generate sh -c "protoc --go_out=. --go_opt=paths=source_relative --go-grpc_out=. --go-grpc_opt=paths=source_relative peer.proto"
