// Package kubernetespb contains the generated code for the services of package kubernetes.
package kubernetespb

//go:generate protoc -I ../../../.. --go_out=../../../.. --go_opt=paths=source_relative --go-grpc_out=../../../.. --go-grpc_opt=paths=source_relative internal/api/kubernetes/kubernetespb/kubernetes.proto
