package meta

import (
	"cmp"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"os"
	"slices"
	"time"

	"github.com/shardwell/shardwell/base/varint"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// The state file holds stateMagic, a sequence of responses, and the little-endian
// CRC-32 of both. A crash loses the changes of one saveInterval.
const (
	stateName    = "metadata"
	stateMagic   = "shardwell metadata 2\n"
	saveInterval = time.Minute
)

var errState = errors.New("damaged or incompatible file")

// A StateStore keeps named files across restarts.
type StateStore interface {
	// ReadState returns os.ErrNotExist if the file was never written.
	ReadState(name string, maxBytes int64) ([]byte, error)
	WriteState(name string, data []byte) error
}

// save writes as many responses as fit, listings first and then by recency.
func (c *Cache) save() {
	if c.cfg.State == nil || !c.dirty.Swap(false) {
		return
	}
	all := c.store.filter(func(r *response) bool { return r.request.identity == chunk.NodeIdentity && r.denied == nil })
	rank := func(r *response) int {
		// A listing cannot replace the HEAD that tells a link from a file.
		if (r.request.list && !r.request.isProbe()) || r.info.Size == objstore.LinkBytes {
			return 0
		}
		return 1
	}
	slices.SortFunc(all, func(a, b *response) int {
		return cmp.Or(rank(a)-rank(b), b.fetched.Compare(a.fetched))
	})
	b := []byte(stateMagic)
	for _, resp := range all {
		if next := appendResponse(b, resp); int64(len(next))+crc32.Size <= c.cfg.StateBytes {
			b = next
		}
	}
	b = binary.LittleEndian.AppendUint32(b, crc32.ChecksumIEEE(b))
	if err := c.cfg.State.WriteState(stateName, b); err != nil {
		c.cfg.Logger.Warn("cannot save the metadata cache", "error", err)
	}
}

func (c *Cache) load() {
	if c.cfg.State == nil {
		return
	}
	var all []*response
	b, err := c.cfg.State.ReadState(stateName, max(c.cfg.StateBytes, c.cfg.MemoryBytes))
	if err == nil {
		all, err = decodeState(b)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		c.cfg.Logger.Warn("ignoring the saved metadata cache", "error", err)
	}
	for _, resp := range slices.Backward(all) { // the first in the file are evicted last
		c.store.set(resp)
	}
}

// appendResponse encodes resp. The result of a HEAD is a page of at most one object.
func appendResponse(b []byte, resp *response) []byte {
	page := resp.page
	if !resp.request.list {
		var p objstore.Page
		if !resp.missing {
			p.Objects = []objstore.Info{resp.info}
		}
		page = encodePage(p)
	}
	b = append(b, resp.request.key()...)
	b = varint.AppendSigned(b, resp.fetched.UnixNano())
	return varint.AppendText(b, string(page))
}

func decodeState(b []byte) ([]*response, error) {
	end := len(b) - crc32.Size
	if end < len(stateMagic) || string(b[:len(stateMagic)]) != stateMagic ||
		crc32.ChecksumIEEE(b[:end]) != binary.LittleEndian.Uint32(b[end:]) {
		return nil, errState
	}
	return decodeResponses(b[len(stateMagic):end])
}

func decodeResponses(b []byte) (all []*response, err error) {
	d := varint.NewDecoder(b)
	text := func() string { return string(d.Text(maxPageBytes)) }
	for !d.Whole() {
		r := request{list: text() == "list", identity: chunk.Identity(text())}
		r.bucket = objstore.Bucket{Origin: text(), Name: text()}
		r.name = text()
		r.req = objstore.ListRequest{Prefix: r.name, Delimiter: text(), Token: text(), Limit: int(d.Signed())}
		resp := &response{request: r, fetched: time.Unix(0, d.Signed()), page: []byte(text()), restored: true}
		if d.Bad() {
			return nil, errState
		}
		if !r.list {
			page, err := decodePage(resp.page)
			if err != nil {
				return nil, err
			}
			resp.request.req = objstore.ListRequest{}
			resp.page = nil
			resp.missing = len(page.Objects) == 0
			if !resp.missing {
				resp.info = page.Objects[0]
			}
		}
		all = append(all, resp)
	}
	return all, nil
}
