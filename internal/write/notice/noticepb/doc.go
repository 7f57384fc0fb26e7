// Package noticepb contains the messages and the service of package notice.
package noticepb

//go:generate protoc -I ../../../.. --go_out=../../../.. --go_opt=paths=source_relative --go-grpc_out=../../../.. --go-grpc_opt=paths=source_relative internal/write/notice/noticepb/notice.proto
