// Package e2e tests the shardwell binary with kernel mounts, processes in network namespaces and a
// real S3 server. Tests compare data with its source and count requests at the origin. See
// README.md.
package e2e
