// Package rebalancepb contains the messages and the service of package rebalance.
package rebalancepb

//go:generate protoc -I ../../../.. --go_out=../../../.. --go_opt=paths=source_relative --go-grpc_out=../../../.. --go-grpc_opt=paths=source_relative internal/dataset/rebalance/rebalancepb/rebalance.proto
