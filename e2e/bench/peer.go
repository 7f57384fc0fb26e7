package main

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"path/filepath"
	"sync"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
)

// A shard is an object cached on a peer, with a plain HTTP URL for the same file.
type shard struct {
	key, url string
	size     int64
}

// rawPort is the port of the baseline HTTP file server.
const rawPort = 8000

// serveRaw serves each node's cache directory over plain HTTP.
func serveRaw(c *cluster.Cluster) error {
	for _, n := range c.Nodes {
		ln, err := n.Host.Listen(fmt.Sprintf("%s:%d", n.Host.IP, rawPort))
		if err != nil {
			return err
		}
		s := &http.Server{Handler: http.FileServer(http.Dir(n.CacheDir)), ReadHeaderTimeout: time.Minute, ErrorLog: log.New(io.Discard, "", 0)}
		go func() { _ = s.Serve(ln) }() // ends with the program
	}
	return nil
}

// rawPerPeer is the limited baseline client's number of connections per peer.
const rawPerPeer = 8

func peerRead(c *cluster.Cluster, mnt string, set []shard) (all, reader, took time.Duration, err error) {
	last := c.Nodes[len(c.Nodes)-1]
	allBefore, err := cpuOf(c.Nodes...)
	if err != nil {
		return 0, 0, 0, err
	}
	oneBefore, err := cpuOf(last)
	if err != nil {
		return 0, 0, 0, err
	}
	took, err = atOnce(len(set), func(i int) error {
		_, err := readFile(filepath.Join(mnt, filepath.Base(set[i].key)), set[i].size)
		return err
	})
	if err != nil {
		return 0, 0, 0, err
	}
	allAfter, err := cpuOf(c.Nodes...)
	if err != nil {
		return 0, 0, 0, err
	}
	oneAfter, err := cpuOf(last)
	return allAfter - allBefore, oneAfter - oneBefore, took, err
}

// tile returns the random bytes that generated objects repeat.
var tile = sync.OnceValue(func() []byte { return dataset.Random{Seed: seed, Size: 16<<20 + 4093}.Bytes() })
