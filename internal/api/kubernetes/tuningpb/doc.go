// Package tuningpb contains the message for the settings of modified volumes.
package tuningpb

//go:generate protoc -I ../../../.. --go_out=../../../.. --go_opt=paths=source_relative internal/api/kubernetes/tuningpb/tuning.proto
