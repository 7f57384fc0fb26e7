// Package memberpb contains the messages that package member sends through memberlist.
package memberpb

//go:generate protoc -I ../../.. --go_out=../../.. --go_opt=paths=source_relative peer/member/memberpb/member.proto
