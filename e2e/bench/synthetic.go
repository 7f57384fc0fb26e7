package main

import (
	"bytes"
	"cmp"
	"crypto/md5"
	"fmt"
	"hash/crc32"
	"net/http"
	"net/url"
	"sort"
	"strconv"
	"strings"
	"time"
)

// A fileSet is a dataset of equal files whose names and contents are computed, so that millions take no memory.
type fileSet struct {
	files, perDir, bytes int
}

// fileSetFormat is the name of a set's top directory, from which the origin learns the set's shape.
const fileSetFormat = "set-%d-%d-%d/"

func (s fileSet) prefix() string { return fmt.Sprintf(fileSetFormat, s.files, s.perDir, s.bytes) }
func (s fileSet) uri() string    { return "s3://" + bucket + "/" + s.prefix() }

// name returns the path of a file within the set. Names sort by index.
func (s fileSet) name(i int) string { return fmt.Sprintf("n%08d/image_%09d.jpg", i/s.perDir, i) }

// search returns the index of the first name that is not before name.
func (s fileSet) search(name string) int {
	return sort.Search(s.files, func(i int) bool { return s.name(i) >= name })
}

func (s fileSet) content(name string) []byte {
	return tile()[int(crc32.ChecksumIEEE([]byte(name)))%(len(tile())-s.bytes):][:s.bytes]
}

func syntheticETag(key string) string { return fmt.Sprintf(`"%x"`, md5.Sum([]byte(key))) }

var syntheticTime = time.Date(2024, 1, 1, 0, 0, 0, 0, time.UTC)

// A syntheticStore is an origin that serves every fileSet, to any credentials.
type syntheticStore struct {
	rest http.Handler // for other keys, such as those of saves
}

func (s syntheticStore) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_, key, _ := strings.Cut(r.URL.Path[1:], "/")
	query := r.URL.Query()
	var set fileSet
	_, err := fmt.Sscanf(cmp.Or(key, query.Get("prefix")), fileSetFormat, &set.files, &set.perDir, &set.bytes)
	name := strings.TrimPrefix(key, set.prefix())
	switch {
	case err == nil && key == "":
		set.list(w, query)
	case err == nil && set.search(name) < set.search(name+"\x00"):
		w.Header().Set("ETag", syntheticETag(key))
		w.Header().Set("Content-Type", "image/jpeg")
		http.ServeContent(w, r, "", syntheticTime, bytes.NewReader(set.content(name)))
	default:
		s.rest.ServeHTTP(w, r)
	}
}

// list answers ListObjectsV2. A continuation token is the index of the next file.
func (s fileSet) list(w http.ResponseWriter, query url.Values) {
	root := s.prefix()
	prefix := strings.TrimPrefix(query.Get("prefix"), root)
	limit, err := strconv.Atoi(query.Get("max-keys"))
	if err != nil || limit > 1000 {
		limit = 1000
	}
	next, _ := strconv.Atoi(query.Get("continuation-token"))
	next = max(next, s.search(prefix), s.search(strings.TrimPrefix(query.Get("start-after"), root)+"\x00"))
	end := s.search(prefix + "\xff")
	var body bytes.Buffer
	count := 0
	for ; next < end && count < limit; count++ {
		name := s.name(next)
		if dir, _, ok := strings.Cut(name[len(prefix):], "/"); ok && query.Get("delimiter") != "" {
			fmt.Fprintf(&body, "<CommonPrefixes><Prefix>%s/</Prefix></CommonPrefixes>", root+prefix+dir)
			next = s.search(prefix + dir + "/\xff")
			continue
		}
		fmt.Fprintf(&body, "<Contents><Key>%s</Key><ETag>%s</ETag>", root+name, syntheticETag(root+name))
		fmt.Fprintf(&body, "<LastModified>%s</LastModified>", syntheticTime.Format(time.RFC3339))
		fmt.Fprintf(&body, "<Size>%d</Size></Contents>", s.bytes)
		next++
	}
	if next < end {
		fmt.Fprintf(&body, "<NextContinuationToken>%d</NextContinuationToken>", next)
	}
	w.Header().Set("Content-Type", "application/xml")
	fmt.Fprintf(w, "<ListBucketResult><Name>%s</Name><Prefix>%s</Prefix><KeyCount>%d</KeyCount>"+
		"<IsTruncated>%t</IsTruncated>%s</ListBucketResult>", bucket, root+prefix, count, next < end, body.Bytes())
}
