// Package mountpb contains the messages that describe a mount, so that another process can resume it or write for it.
package mountpb

//go:generate protoc -I ../../.. --go_out=../../.. --go_opt=paths=source_relative internal/mount/mountpb/mount.proto
