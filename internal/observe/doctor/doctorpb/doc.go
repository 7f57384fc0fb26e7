// Package doctorpb contains the generated code for the service of package doctor.
package doctorpb

//go:generate protoc -I ../../../.. --go_out=../../../.. --go_opt=paths=source_relative --go-grpc_out=../../../.. --go-grpc_opt=paths=source_relative internal/observe/doctor/doctorpb/doctor.proto
