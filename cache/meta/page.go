package meta

import (
	"encoding/hex"
	"errors"
	"time"

	"github.com/klauspost/compress/s2"

	"github.com/shardwell/shardwell/base/varint"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// The tags of the fields that follow an ETag.
const (
	tagNoTime = 0
	tagTime   = 1
	tagLink   = 2 // precedes one of the others
)

// encodePage compresses a page to about 30 bytes per key, using prefix-compressed keys, binary
// ETags and S2.
func encodePage(p objstore.Page) []byte {
	b := varint.Append(nil, uint64(len(p.Objects)))
	before := ""
	var last int64
	for _, o := range p.Objects {
		b = varint.AppendKey(b, before, o.Key)
		b = varint.AppendSigned(b, o.Size)
		b = appendETag(b, o.ETag)
		if o.LinkTarget != "" {
			b = varint.AppendText(append(b, tagLink), o.LinkTarget)
		}
		if o.ModTime.IsZero() {
			b = append(b, tagNoTime)
		} else {
			b = append(b, tagTime)
			b = varint.AppendSigned(b, o.ModTime.Unix()-last)
			b = varint.Append(b, uint64(o.ModTime.Nanosecond()))
			last = o.ModTime.Unix()
		}
		before = o.Key
	}
	b = appendKeys(b, p.Prefixes)
	b = appendKeys(b, p.Skipped)
	b = varint.AppendText(b, p.Next)
	//nolint:staticcheck // S2 is deprecated, but stored metadata and peers have pages in this format
	packed := s2.EncodeBetter(nil, b)
	return append(make([]byte, 0, len(packed)), packed...) // drop spare capacity
}

func appendKeys(b []byte, keys []string) []byte {
	b = varint.Append(b, uint64(len(keys)))
	before := ""
	for _, key := range keys {
		b = varint.AppendKey(b, before, key)
		before = key
	}
	return b
}

func takeKeys(d *varint.Decoder) (keys []string) {
	before := ""
	for range d.Count() {
		before = d.Key(before)
		keys = append(keys, before)
	}
	return keys
}

// ETag encodings.
const (
	etagText   = 0 // verbatim
	etagMD5    = 1 // 32 lower-case hexadecimal digits
	etagSuffix = 2 // etagMD5 followed by a text suffix
)

func appendETag(b []byte, etag string) []byte {
	digits := etag[:min(32, len(etag))]
	sum, err := hex.DecodeString(digits)
	switch {
	case err != nil || len(sum) != 16 || hex.EncodeToString(sum) != digits:
		return varint.AppendText(append(b, etagText), etag)
	case len(etag) > len(digits):
		return varint.AppendText(append(append(b, etagSuffix), sum...), etag[len(digits):])
	}
	return append(append(b, etagMD5), sum...)
}

var errPage = errors.New("malformed page")

// maxPageBytes limits a decompressed page. It fits 1,000 keys of maximum length.
const maxPageBytes = 1100 * (chunk.MaxKeyBytes + chunk.MaxETagBytes + 64)

// decodePage is the inverse of encodePage.
func decodePage(packed []byte) (objstore.Page, error) {
	if n, err := s2.DecodedLen(packed); err != nil || n > maxPageBytes {
		return objstore.Page{}, errPage
	}
	raw, err := s2.Decode(nil, packed)
	if err != nil {
		return objstore.Page{}, errPage
	}
	d := varint.NewDecoder(raw)
	var p objstore.Page
	var last int64
	before := ""
	n := d.Count()
	if n > 0 {
		p.Objects = make([]objstore.Info, 0, n)
	}
	for range n {
		o := objstore.Info{Key: d.Key(before), Size: d.Signed(), ETag: takeETag(&d)}
		tag := d.Byte()
		if tag == tagLink {
			o.LinkTarget = string(d.Text(objstore.MaxTargetBytes))
			tag = d.Byte()
		}
		if tag == tagTime {
			last += d.Signed()
			o.ModTime = time.Unix(last, int64(d.Number()%1e9)).UTC()
		}
		if d.Bad() {
			return objstore.Page{}, errPage
		}
		p.Objects = append(p.Objects, o)
		before = o.Key
	}
	p.Prefixes = takeKeys(&d)
	p.Skipped = takeKeys(&d)
	p.Next = string(d.Text(maxPageBytes))
	if !d.Whole() {
		return objstore.Page{}, errPage
	}
	return p, nil
}

func takeETag(d *varint.Decoder) string {
	switch d.Byte() {
	case etagText:
		return string(d.Text(maxPageBytes))
	case etagMD5:
		return hex.EncodeToString(d.Bytes(16))
	case etagSuffix:
		sum := hex.EncodeToString(d.Bytes(16))
		return sum + string(d.Text(maxPageBytes))
	}
	d.Fail()
	return ""
}
