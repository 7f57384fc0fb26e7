// Package fillpb contains the message for background fills.
package fillpb

//go:generate protoc -I ../../../.. --go_out=../../../.. --go_opt=paths=source_relative internal/dataset/warm/fillpb/fill.proto
