package main

import (
	"bufio"
	"context"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/config"
)

func TestTemporaryNodeWaitsForClients(t *testing.T) {
	short, err := os.MkdirTemp("", "sw") // socket paths must be short
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(short)
	cfg := config.Default()
	cfg.ControlSocket = filepath.Join(short, "c.sock")
	cfg.CacheDirs = []config.CacheDir{{Path: filepath.Join(t.TempDir(), "cache")}}
	cfg.Bind, cfg.PeerBind, cfg.MetricsBind = "127.0.0.1:0", "127.0.0.1:0", "off"
	cfg.Memory, cfg.MinFree = 128<<20, config.Floor{Bytes: 1 << 20}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	stderr, stderrWriter := io.Pipe()
	s := streams{err: stderrWriter}
	d, err := startDaemon(ctx, s, cfg, describe(cfg), nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	d.awaitOthers(s) // returns immediately without clients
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
	stop()
	<-d.stopped
	if d.err != nil {
		t.Error(d.err)
	}
}
