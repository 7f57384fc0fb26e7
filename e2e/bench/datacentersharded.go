package main

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"runtime"
	"sync/atomic"
)

const (
	// directPartBytes is the size of a plain GET request, as in the AWS clients.
	directPartBytes = 8 << 20
	// directSurplus is how many times as many plain requests run at once as the link needs while they transfer.
	directSurplus = 2
)

// datacenterSharded returns a group that restores an uncached checkpoint with one file for each rank, through mounts
// with the given flags. It reports the speed as a multiple of that of plain parallel GET requests.
func datacenterSharded(name string, mountFlags ...string) func(*bench) error {
	return func(b *bench) error {
		shape := b.datacenter.apply(chartShape(4, 12, 90))
		return b.emitValidRounds("dc_sharded_over_direct", fmt.Sprintf("%s: %v", name, shape),
			func() (float64, map[string]any, error) {
				if b.datacenter.directShare == 0 {
					share, _, err := b.datacenter.withSite(shape, (*site).downloadRanks)
					if err != nil {
						return 0, nil, err
					}
					b.datacenter.directShare = share
				}
				share, evidence, err := b.datacenter.withSite(shape, func(s *site) (float64, error) {
					return s.restoreRanks(mountFlags)
				})
				if err == nil {
					evidence["directShareOfLink"] = b.datacenter.directShare
				}
				return share / b.datacenter.directShare, evidence, err
			})
	}
}

func rankKey(rank int) string { return fmt.Sprintf("step-100/__%d_0.distcp", rank) }

func (s *site) rankBytes() int64 { return s.bytes() / siteRanks }

// measureRanks creates a file for each rank, calls read for all ranks at once, and returns the share of the link.
func (s *site) measureRanks(read func(rank int) error) (float64, error) {
	for rank := range s.nodes * siteRanks {
		if err := s.store.put(rankKey(rank), s.rankBytes()); err != nil {
			return 0, err
		}
	}
	took, err := s.measure(func() error {
		_, err := atOnce(s.nodes*siteRanks, read)
		return err
	})
	s.recordCopies(int64(s.nodes) * s.bytes())
	return float64(s.bytes()) / s.linkRate() / took.Seconds(), err
}

func (s *site) restoreRanks(mountFlags []string) (float64, error) {
	var mounts []string
	for _, n := range s.Nodes {
		mount, err := n.Mount("s3://"+bucket, mountFlags...)
		if err != nil {
			return 0, err
		}
		mounts = append(mounts, mount)
	}
	return s.measureRanks(func(rank int) error {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		path := mounts[rank/siteRanks] + "/" + rankKey(rank)
		return readRange(path, 0, s.rankBytes(), make([]byte, siteCallBytes), s.pacer())
	})
}

func (s *site) downloadRanks() (float64, error) {
	streams := int(directSurplus*s.linkRate()/siteStreamRate/siteRanks) + 1
	return s.measureRanks(func(rank int) error {
		transport := &http.Transport{DialContext: s.Nodes[rank/siteRanks].Host.Dial, MaxIdleConnsPerHost: streams}
		defer transport.CloseIdleConnections()
		url := s.Origin.Endpoint() + "/" + bucket + "/" + rankKey(rank)
		var requested atomic.Int64
		_, err := atOnce(streams, func(int) error {
			buf := make([]byte, directPartBytes)
			for {
				off := requested.Add(directPartBytes) - directPartBytes
				if off >= s.rankBytes() {
					return nil
				}
				if err := getInto(transport, url, off, buf[:min(directPartBytes, s.rankBytes()-off)]); err != nil {
					return err
				}
			}
		})
		return err
	})
}

// getInto fills buf with the bytes of an object from offset off, without signing the request.
func getInto(transport http.RoundTripper, url string, off int64, buf []byte) error {
	req, err := http.NewRequest(http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	req.Header.Set("Range", fmt.Sprintf("bytes=%d-%d", off, off+int64(len(buf))-1))
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusPartialContent {
		return errors.New(url + ": " + resp.Status)
	}
	_, err = io.ReadFull(resp.Body, buf)
	return err
}
