// The demo is a separate module, so that the binaries cannot import it. go.work provides its
// dependencies.
module github.com/shardwell/shardwell/e2e/demo

go 1.27.0
