// Package peerpb contains the generated code for RPCs between cluster members. Packages peer and
// peer/rpc implement the services.
package peerpb

//go:generate sh -c "protoc --go_out=. --go_opt=paths=source_relative --go-grpc_out=. --go-grpc_opt=paths=source_relative peer.proto rpc.proto"
