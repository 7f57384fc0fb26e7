// Package grantpb defines the calls with which members record, look up and revoke grants.
package grantpb

//go:generate protoc -I ../../../.. --go_out=../../../.. --go_opt=paths=source_relative --go-grpc_out=../../../.. --go-grpc_opt=paths=source_relative internal/auth/grant/grantpb/grant.proto
