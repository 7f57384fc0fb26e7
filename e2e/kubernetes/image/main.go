// Command image writes a reproducible OCI image archive without Docker or network access. The image
// has one layer with the given files, CA certificates and a non-root user. It is equivalent to the
// image from deploy/Dockerfile.
package main

import (
	"archive/tar"
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// User is the image's default UID and GID, the conventional "nonroot".
const User = 65532

// maxFileBytes bounds each input file, which is read into memory.
const maxFileBytes = 1 << 30

type options struct {
	out        string // archive path
	name       string // image name and tag
	version    string
	entrypoint string
	arches     []string
	caFile     string // CA bundle; may be empty
	files      []file
	links      []link
}

// Entries of the image.
type (
	file struct{ from, to string }
	link struct{ at, target string }
)

func main() {
	var o options
	flag.StringVar(&o.out, "o", "", "archive to write")
	flag.StringVar(&o.name, "name", "", "name and tag of the image")
	flag.StringVar(&o.version, "version", "", "version for the label")
	flag.StringVar(&o.entrypoint, "entrypoint", "", "program that the image runs")
	arches := flag.String("arch", "amd64", "architectures, separated by spaces; each replaces {arch} in SOURCE")
	flag.StringVar(&o.caFile, "ca", "/etc/ssl/certs/ca-certificates.crt", "CA certificates to put in")
	flag.Func("link", "symbolic link, as PATH=TARGET; may be repeated", func(s string) error {
		at, target, ok := strings.Cut(s, "=")
		if !ok {
			return errors.New("write it like /bin/sh=busybox")
		}
		o.links = append(o.links, link{at, target})
		return nil
	})
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: image -o FILE -name NAME:TAG -entrypoint PATH SOURCE=PATH...")
		flag.PrintDefaults()
	}
	flag.Parse()
	o.arches = strings.Fields(*arches)
	for _, a := range flag.Args() {
		from, to, ok := strings.Cut(a, "=")
		if !ok {
			flag.Usage()
			os.Exit(2)
		}
		o.files = append(o.files, file{from, to})
	}
	if o.out == "" || o.name == "" || o.entrypoint == "" || len(o.files) == 0 || len(o.arches) == 0 {
		flag.Usage()
		os.Exit(2)
	}
	if err := write(o); err != nil {
		fmt.Fprintln(os.Stderr, "image:", err)
		os.Exit(1)
	}
}

// write creates the archive atomically.
func write(o options) error {
	entry, err := buildAll(o)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp(filepath.Dir(o.out), ".image-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	entry.Annotations = map[string]string{
		"io.containerd.image.name":          o.name, // used by `ctr images import`
		"org.opencontainers.image.ref.name": tagOf(o.name),
	}
	if _, err := layout.Write(filepath.Join(dir, "layout"), mutate.AppendManifests(empty.Index, entry)); err != nil {
		return err
	}
	archive := filepath.Join(dir, "archive")
	if err := pack(filepath.Join(dir, "layout"), archive); err != nil {
		return err
	}
	return os.Rename(archive, o.out)
}

// buildAll returns the image, or an index of images if there are several architectures.
func buildAll(o options) (mutate.IndexAddendum, error) {
	var images []mutate.IndexAddendum
	for _, arch := range o.arches {
		img, err := build(o, arch)
		if err != nil {
			return mutate.IndexAddendum{}, err
		}
		platform := &v1.Platform{OS: "linux", Architecture: arch}
		images = append(images, mutate.IndexAddendum{Add: img, Descriptor: v1.Descriptor{Platform: platform}})
	}
	if len(images) == 1 {
		return images[0], nil
	}
	return mutate.IndexAddendum{Add: mutate.AppendManifests(empty.Index, images...)}, nil
}

// build assembles the image for one architecture.
func build(o options, arch string) (v1.Image, error) {
	data, err := rootFS(o, arch)
	if err != nil {
		return nil, err
	}
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) {
		return io.NopCloser(bytes.NewReader(data)), nil
	}, tarball.WithMediaType(types.OCILayer))
	if err != nil {
		return nil, err
	}
	img, err := mutate.AppendLayers(mutate.MediaType(empty.Image, types.OCIManifestSchema1), layer)
	if err != nil {
		return nil, err
	}
	config, err := img.ConfigFile()
	if err != nil {
		return nil, err
	}
	config = config.DeepCopy()
	config.OS, config.Architecture = "linux", arch
	config.Config = v1.Config{
		Entrypoint: []string{o.entrypoint},
		Env:        []string{"PATH=/usr/bin:/bin"},
		User:       fmt.Sprintf("%d:%d", User, User),
		Labels:     labels(o),
	}
	img, err = mutate.ConfigFile(img, config)
	if err != nil {
		return nil, err
	}
	return mutate.MediaType(mutate.ConfigMediaType(img, types.OCIConfigJSON), types.OCIManifestSchema1), nil
}

// labels returns the OCI labels.
func labels(o options) map[string]string {
	return map[string]string{
		"org.opencontainers.image.title":    strings.TrimSuffix(path.Base(o.name), ":"+tagOf(o.name)),
		"org.opencontainers.image.version":  o.version,
		"org.opencontainers.image.licenses": "Apache-2.0",
	}
}

func tagOf(name string) string {
	_, tag, _ := strings.Cut(path.Base(name), ":")
	return tag
}

// rootFS returns the layer as a tar archive of read-only files that belong to root and have no
// timestamps.
func rootFS(o options, arch string) ([]byte, error) {
	contents := map[string]*tar.Header{}
	bodies := map[string][]byte{}
	add := func(name string, mode int64, body []byte) {
		contents[name] = &tar.Header{Typeflag: tar.TypeReg, Name: name, Mode: mode, Size: int64(len(body))}
		bodies[name] = body
	}
	for _, f := range o.files {
		body, err := readFile(strings.ReplaceAll(f.from, "{arch}", arch))
		if err != nil {
			return nil, err
		}
		add(strings.TrimPrefix(path.Clean(f.to), "/"), 0o555, body)
	}
	if o.caFile != "" {
		body, err := readFile(o.caFile)
		if err != nil {
			return nil, err
		}
		add("etc/ssl/certs/ca-certificates.crt", 0o444, body)
	}
	add("etc/passwd", 0o444, fmt.Appendf(nil, "root:x:0:0:root:/:/sbin/nologin\nnonroot:x:%d:%d:nonroot:/:/sbin/nologin\n", User, User))
	add("etc/group", 0o444, fmt.Appendf(nil, "root:x:0:\nnonroot:x:%d:\n", User))
	for _, l := range o.links {
		name := strings.TrimPrefix(path.Clean(l.at), "/")
		contents[name] = &tar.Header{Typeflag: tar.TypeSymlink, Name: name, Linkname: l.target, Mode: 0o777}
	}
	addDirs(contents)
	var buf bytes.Buffer
	w := tar.NewWriter(&buf)
	names := make([]string, 0, len(contents))
	for name := range contents {
		names = append(names, name)
	}
	slices.Sort(names) // parents sort before their children
	for _, name := range names {
		if err := w.WriteHeader(contents[name]); err != nil {
			return nil, err
		}
		if _, err := w.Write(bodies[name]); err != nil {
			return nil, err
		}
	}
	return buf.Bytes(), w.Close()
}

// addDirs adds /tmp and the parent directories of all entries.
func addDirs(contents map[string]*tar.Header) {
	dirs := map[string]int64{"tmp/": 0o1777}
	for name := range contents {
		for d := path.Dir(name); d != "."; d = path.Dir(d) {
			dirs[d+"/"] = 0o755
		}
	}
	for d, mode := range dirs {
		contents[d] = &tar.Header{Typeflag: tar.TypeDir, Name: d, Mode: mode}
	}
}

func readFile(name string) ([]byte, error) {
	st, err := os.Stat(name)
	if err != nil {
		return nil, err
	}
	if st.Size() > maxFileBytes {
		return nil, fmt.Errorf("%s is larger than %d bytes", name, maxFileBytes)
	}
	return os.ReadFile(name)
}

// pack archives an OCI layout directory in lexical order.
func pack(dir, to string) error {
	out, err := os.Create(to)
	if err != nil {
		return err
	}
	w := tar.NewWriter(out)
	err = filepath.WalkDir(dir, func(name string, d os.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		body, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(dir, name)
		if err != nil {
			return err
		}
		if err := w.WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: filepath.ToSlash(rel), Mode: 0o444, Size: int64(len(body))}); err != nil {
			return err
		}
		_, err = w.Write(body)
		return err
	})
	return errors.Join(err, w.Close(), out.Close())
}
