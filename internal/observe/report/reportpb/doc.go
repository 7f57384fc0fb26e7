// Package reportpb contains the generated code for the messages of package report.
package reportpb

//go:generate protoc -I ../../../.. --go_out=../../../.. --go_opt=paths=source_relative internal/observe/report/reportpb/report.proto
