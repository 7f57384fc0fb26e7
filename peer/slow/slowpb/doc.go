// Package slowpb contains the messages of package slow.
package slowpb

//go:generate protoc -I ../../.. --go_out=../../.. --go_opt=paths=source_relative peer/slow/slowpb/slow.proto
