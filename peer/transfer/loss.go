package transfer

import (
	"net"
	"net/http/httptrace"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/tcpinfo"
)

const (
	// minJudgedSegments keeps a single lost packet from condemning a connection that has carried little.
	minJudgedSegments = 500
	// A connection is lossy if more than one in lossyRatio of its segments arrived out of order. Each lost segment
	// makes the rest of its window do so.
	lossyRatio = 100
	// maxLossyShare is the share of lossy connections from which the cause is taken to be congestion.
	maxLossyShare = 1.0 / 3
	// lossMemory is about how many requests that share reflects.
	lossMemory = 32
)

// A lossFilter replaces connections that lose packets while most of this node's other connections do not. Switches
// choose among equal paths by a hash of the addresses and ports (ECMP, RFC 2992), so a new connection probably avoids a
// faulty cable. If many connections lose packets, new ones would only add handshakes to the congestion.
//
// It is safe for concurrent use.
type lossFilter struct {
	measure func(net.Conn) *unix.TCPInfo // socketInfo, except in tests

	mu         sync.Mutex
	lossyShare float64 // moving average over the requests that reused a connection
}

// check is an [httptrace.ClientTrace.GotConn] hook for a GET request. It closes the connection if it should be
// replaced. Nothing has been sent yet, so package net/http then takes another one.
func (f *lossFilter) check(got httptrace.GotConnInfo) {
	if !got.Reused {
		return
	}
	if info := f.measure(got.Conn); info != nil && f.rejects(info.Data_segs_in, info.Rcv_ooopack) {
		got.Conn.Close()
	}
}

// rejects records the counters of one connection, and reports whether it stands out.
func (f *lossFilter) rejects(segments, outOfOrder uint32) bool {
	if segments < minJudgedSegments {
		return false
	}
	isLossy := outOfOrder > segments/lossyRatio
	f.mu.Lock()
	defer f.mu.Unlock()
	f.lossyShare -= f.lossyShare / lossMemory
	if isLossy {
		f.lossyShare += 1.0 / lossMemory
	}
	return isLossy && f.lossyShare < maxLossyShare
}

// socketInfo returns the measurements of the socket below a connection from [Security.dialBlocks], or nil.
func socketInfo(conn net.Conn) *unix.TCPInfo {
	if c, ok := conn.(*duplexConn); ok {
		conn = c.Conn
	}
	if c, ok := conn.(*batchConn); ok {
		conn = c.Conn
	}
	return tcpinfo.Of(conn)
}
