// Package mountpb contains the messages with which another process repeats a mount.
package mountpb

//go:generate protoc -I ../../.. --go_out=../../.. --go_opt=paths=source_relative internal/mount/mountpb/mount.proto
