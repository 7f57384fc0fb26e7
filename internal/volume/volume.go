// Package volume implements the node side of dynamically provisioned Kubernetes volumes.
package volume
