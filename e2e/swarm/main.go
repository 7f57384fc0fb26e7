// Command swarm is a BitTorrent client for benchmarks, based on anacrolix/torrent.
//
//	swarm --address ADDRESS [--seed] TORRENT DIR GO DONE
//
// It prints "ready", waits for the file GO, downloads into DIR, creates the file DONE, and then
// seeds until it is killed. It is a separate module to isolate its dependencies.
package main

import (
	"errors"
	"flag"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"time"

	"github.com/anacrolix/generics"
	"github.com/anacrolix/torrent"
	"github.com/anacrolix/torrent/metainfo"
	"github.com/anacrolix/torrent/storage"
	"golang.org/x/time/rate"
)

const (
	port        = 6881
	poll        = 10 * time.Millisecond
	connections = 400 // effectively unlimited
	requestData = 8 << 20
)

func main() {
	address := flag.String("address", "", "IPv4 address to listen at")
	seed := flag.Bool("seed", false, "seed a complete download")
	flag.Parse()
	if flag.NArg() != 4 || *address == "" {
		fmt.Fprintln(os.Stderr, "usage: swarm --address ADDRESS [--seed] TORRENT DIR GO DONE")
		os.Exit(2)
	}
	if err := run(*address, *seed, flag.Arg(0), flag.Arg(1), flag.Arg(2), flag.Arg(3)); err != nil {
		fmt.Fprintln(os.Stderr, "swarm:", err)
		os.Exit(1)
	}
}

// run downloads and then seeds until the process is killed.
func run(address string, seed bool, path, dir, begin, done string) error {
	file, err := metainfo.LoadFromFile(path)
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	complete := storage.NewMapPieceCompletion()
	if seed { // skip verification, like the other clients
		info, err := file.UnmarshalInfo()
		if err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		for i := range info.NumPieces() {
			if err := complete.Set(metainfo.PieceKey{InfoHash: file.HashInfoBytes(), Index: i}, generics.Some(true)); err != nil {
				return err
			}
		}
	}
	client, err := torrent.NewClient(config(address, storage.NewMMapWithCompletion(dir, complete)))
	if err != nil {
		return err
	}
	defer client.Close()
	fmt.Println("ready")
	for ; ; time.Sleep(poll) {
		if _, err := os.Stat(begin); err == nil {
			break
		} else if !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	t, err := client.AddTorrent(file)
	if err != nil {
		return err
	}
	<-t.GotInfo()
	t.DownloadAll()
	for t.BytesMissing() > 0 {
		time.Sleep(poll)
	}
	if err := os.WriteFile(done, nil, 0o644); err != nil {
		return err
	}
	select {}
}

// config selects unencrypted TCP without rate limits or DHT.
func config(address string, store storage.ClientImpl) *torrent.ClientConfig {
	c := torrent.NewDefaultClientConfig()
	c.DefaultStorage = store
	c.ListenHost = func(string) string { return address }
	c.ListenPort = port
	c.DisableUTP, c.DisableIPv6, c.NoDHT, c.NoDefaultPortForwarding = true, true, true, true
	c.DisableWebtorrent, c.DisableWebseeds = true, true
	c.Seed, c.DisableAggressiveUpload = true, false
	c.DownloadRateLimiter, c.DialRateLimiter = nil, rate.NewLimiter(rate.Inf, 1) // uploads are unlimited by default
	c.DisableAcceptRateLimiting = true
	c.EstablishedConnsPerTorrent, c.HalfOpenConnsPerTorrent, c.TotalHalfOpenConns = connections, connections, connections
	c.MaxAllocPeerRequestDataPerConn = requestData
	c.HeaderObfuscationPolicy = torrent.HeaderObfuscationPolicy{Preferred: false, RequirePreferred: true}
	c.HTTPProxy = func(*http.Request) (*url.URL, error) { return nil, nil }
	return c
}
