// Command generate prints a manifest of synthetic objects, for benchmarks. Object i has the key
// fmt.Sprintf("d/%08d", i), and its ETag is the MD5 of that key.
package main

import (
	"crypto/md5"
	"flag"
	"fmt"
	"log"
	"os"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/manifest"
)

func main() {
	bucket := flag.String("bucket", "bench", "bucket name")
	objects := flag.Int("objects", 1000, "number of objects")
	size := flag.Int64("size", 1000, "bytes per object")
	flag.Parse()
	header := manifest.Header{Bucket: *bucket, Prefixes: []string{"d/"}}
	err := manifest.Write(os.Stdout, header, func(yield func(objstore.Info, error) bool) {
		for i := range *objects {
			key := fmt.Sprintf("d/%08d", i)
			if !yield(objstore.Info{Key: key, Size: *size, ETag: fmt.Sprintf("%x", md5.Sum([]byte(key)))}, nil) {
				return
			}
		}
	})
	if err != nil {
		log.Fatal(err)
	}
}
