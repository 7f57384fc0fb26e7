package main

import (
	"bufio"
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/config"
)

func temporaryConfig(t *testing.T) config.Config {
	short, err := os.MkdirTemp("", "sw") // socket paths must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(short) })
	cfg := config.Default()
	cfg.ControlSocket = filepath.Join(short, "c.sock")
	cfg.CacheDirs = []config.CacheDir{{Path: filepath.Join(t.TempDir(), "cache")}}
	cfg.Bind, cfg.PeerBind, cfg.MetricsBind = "127.0.0.1:0", "127.0.0.1:0", "off"
	cfg.Memory, cfg.MinFree = 128<<20, config.Floor{Bytes: 1 << 20}
	return cfg
}

// Another command's temporary node may accept a connection just before it stops.
func TestStoppingNodeIsReplaced(t *testing.T) {
	cfg := temporaryConfig(t)
	stopping, err := control.Listen(cfg.ControlSocket)
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		defer stopping.Close()
		if conn, err := stopping.Accept(); err == nil {
			conn.Close()
		}
	}()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	_, d, err := dialOrStart(ctx, streams{err: io.Discard}, config.Resolved{Config: cfg}, "s3://data/")
	if d == nil {
		t.Fatalf("no node was started: %v", err)
	}
	stop()
	<-d.stopped
}

func TestTemporaryNodeWaitsForClients(t *testing.T) {
	cfg := temporaryConfig(t)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	stderr, stderrWriter := io.Pipe()
	s := streams{err: stderrWriter}
	d, err := startDaemon(ctx, s, cfg, describe(cfg), nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	client, err := control.Dial(ctx, cfg.ControlSocket)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := client.Version(ctx); err != nil {
		t.Fatal(err)
	}
	alone := make(chan struct{})
	go func() {
		defer close(alone)
		d.awaitOthers(s)
	}()
	if line, err := bufio.NewReader(stderr).ReadString('\n'); err != nil {
		t.Error(line, err)
	}
	if _, err := client.Version(ctx); err != nil {
		t.Error(err)
	}
	_ = client.Close()
	<-alone
	d.awaitOthers(s) // returns immediately without clients
	if _, err := dialRunning(ctx, cfg.ControlSocket); !errors.Is(err, control.ErrNoNode) {
		t.Errorf("a client of a node that has decided to stop: %v, want ErrNoNode", err)
	}
	stop()
	<-d.stopped
	if d.err != nil {
		t.Error(d.err)
	}
}
