//go:build combinations

package combinations

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/csi"
	"github.com/shardwell/shardwell/e2e/faulty"
	"github.com/shardwell/shardwell/e2e/origin"
)

const (
	bucket    = "data"
	secretKey = "secret-of-all-users"
)

// A site is a cluster that is set up for one combination. Tasks run on two nodes, and a third may join or drain. It
// implements place.
type site struct {
	result
	combination
	*cluster.Cluster
	t       *testing.T
	root    string // the URI below which the dataset is "set"
	files   string // where a directory origin keeps its files
	server  *faulty.Disk
	drivers []*csi.Driver
	put     func(name string, data []byte) error // adds a file to the dataset at the origin
	serial  int

	old         string                  // the origin directory from which the caches are filled
	filledBytes map[*cage.Process]int64 // what each daemon had read from an origin before the task
}

// start starts the cluster with the given binary, or with the one under test. The caller must call close.
func (s *site) start(binary string) {
	var err error
	s.Cluster, err = cluster.Start(cluster.Options{
		Build: binary, Keeper: true, Env: keysOf("node"),
		Origin: origin.Options{Users: map[string]string{"node": secretKey, "tenant": secretKey}},
	})
	must(s.t, err)
	flags := []string{"--min-free", "1Mi", "--background-fill", "auto"}
	if s.has("latest") {
		must(s.t, os.WriteFile(s.path("node.yaml"), []byte("sse: AES256"), 0o600))
		flags = append(flags, "--config", s.path("node.yaml"))
	}
	if s.has("s3") {
		s.makeBucket()
	} else {
		flags = append(flags, "--origin-dir", s.makeDirectory())
	}
	must(s.t, tasks[s.combination[task]].data.write(s.put))
	keys := "[default]\naws_access_key_id = tenant\naws_secret_access_key = " + secretKey
	must(s.t, os.WriteFile(s.path("keys"), []byte(keys), 0o600))
	must(s.t, os.Symlink(s.Tools.Shardwell, s.path("mount.shardwell")))
	s.old = s.newDir()
	if !s.has("empty") { // little memory makes the nodes depend on their disks
		flags = append(flags, "--origin-dir", s.old, "--memory", "64Mi", "--relay-reserve", fmt.Sprint(smallReserveBytes))
	}
	count := 2
	if s.has("drain") {
		count++
	}
	for range count {
		n := s.newNode(flags)
		if s.has("pause") {
			must(s.t, sh(`mkfs.ext4 -q "$1.img" 256M && mount -o loop "$1.img" "$1"`, n.CacheDir))
		}
		must(s.t, n.Start())
		if s.has("csi") {
			driver, err := csi.Start(s.Cluster, n, "--allow-node-writes", "*=*", "--allow-writable", "*")
			must(s.t, err)
			s.drivers = append(s.drivers, driver)
		}
	}
	must(s.t, s.WaitMembers(count))
	if !s.has("empty") {
		s.fillCaches()
	}
	if s.has("join") {
		s.newNode(flags)
	}
}

// newNode adds a node without starting it.
func (s *site) newNode(flags []string) *cluster.Node {
	n, err := s.NewNode(flags...)
	must(s.t, err)
	if !s.has("empty") {
		n.CacheSize = fmt.Sprint(smallCacheBytes)
	}
	return n
}

func (s *site) close() {
	for _, driver := range s.drivers {
		driver.Conn.Close()
	}
	if s.Cluster != nil {
		must(s.t, s.Close())
	}
}

// makeBucket admits only the combination's identity, so that a fallback to another one fails.
func (s *site) makeBucket() {
	ctx := s.t.Context()
	user := "tenant"
	if s.has("node") {
		user = "node"
	}
	must(s.t, s.Origin.MakeBucket(ctx, bucket))
	must(s.t, s.Origin.SetPolicy(ctx, bucket, fmt.Sprintf(`{"Statement": [{"Effect": "Allow", "Principal": {"AWS": [%q]},
		"Action": "s3:*", "Resource": ["arn:aws:s3:::%s", "arn:aws:s3:::%[2]s/*"]}]}`, user, bucket)))
	s.Origin.SetProfile(origin.Profile{FirstByte: 20 * time.Millisecond})
	client, err := s.Origin.Client()
	must(s.t, err)
	s.root = "s3://" + bucket
	s.put = func(name string, data []byte) error {
		options := minio.PutObjectOptions{DisableContentSha256: true}
		_, err := client.PutObject(ctx, bucket, "set/"+name, bytes.NewReader(data), int64(len(data)), options)
		return err
	}
}

// makeDirectory returns the nodes' origin directory. For an outage, it is on a file server that can hang.
func (s *site) makeDirectory() string {
	s.files = s.newDir()
	s.put = putInto(s.files + "/set")
	dir := s.files
	if s.has("outage") {
		var err error
		dir = s.newDir()
		s.server, err = faulty.Start(s.Origin.Host, s.files, dir, s.path("faults"))
		must(s.t, err)
	}
	s.root = "file://" + dir
	return dir
}

func keysOf(user string) []string {
	return []string{"AWS_ACCESS_KEY_ID=" + user, "AWS_SECRET_ACCESS_KEY=" + secretKey}
}

func (s *site) uri() string             { return s.root + "/set" }
func (s *site) path(name string) string { return filepath.Join(s.Cage.Dir, name) }

func (s *site) newName() string {
	s.serial++
	return fmt.Sprint("step", s.serial)
}

func (s *site) newDir() string {
	dir := s.path(s.newName())
	must(s.t, os.Mkdir(dir, 0o755))
	return dir
}

// run runs a program on a node's host, in the environment of the combination's user.
func (s *site) run(node int, args ...string) {
	s.do(func() error {
		env := keysOf("node")
		if s.has("secret") {
			env = keysOf("tenant")
		}
		n := s.Nodes[node]
		env = append(env, "SHARDWELL_CONTROL_SOCKET="+n.Socket)
		p, err := n.Host.Start(cage.Command{Name: s.newName(), Args: args, Env: env})
		if err != nil {
			return err
		}
		if code, err := p.Wait(stepTimeout); code != 0 {
			return fmt.Errorf("%s: exit code %d (%v): %.1000s", args[1], code, err, p.Output())
		}
		return nil
	})
}

// shardwell runs a command with options of the form NAME=VALUE.
func (s *site) shardwell(node int, options []string, args ...string) {
	for _, option := range options {
		args = append(args, "--"+option)
	}
	s.run(node, append([]string{s.Tools.Shardwell}, args...)...)
}

// options returns the options that select the combination's values in the given dimensions.
func (s *site) options(dimensions ...int) (options []string) {
	byValue := map[string][]string{
		"keyfile":   {"credentials-file=" + s.path("keys")},
		"bucket":    {"writable=true"},
		"peer":      {"writable=true", "durability=peer"},
		"ttl":       {"consistency=ttl=60s"},
		"immutable": {"consistency=immutable"},
		"open":      {"consistency=open"},
	}
	for _, dimension := range dimensions {
		options = append(options, byValue[s.combination[dimension]]...)
	}
	return options
}

func (s *site) mount(node int, options []string) string {
	if s.has("csi") {
		return s.publish(node, options)
	}
	dir := s.newDir()
	if s.has("fstab") { // as mount(8) calls its helper, which it finds only in /sbin
		s.run(node, s.path("mount.shardwell"), s.uri(), dir, "-o", "rw,_netdev,"+strings.Join(options, ","))
	} else {
		s.shardwell(node, options, "mount", s.uri(), dir)
	}
	return dir
}

func (s *site) publish(node int, options []string) string {
	attributes := map[string]string{"uri": s.uri(), "mountOptions": strings.Join(options, ",")}
	req, err := s.drivers[node].Request(s.newName(), attributes)
	must(s.t, err)
	req.Readonly = false
	if s.has("secret") {
		req.Secrets = map[string]string{"AWS_ACCESS_KEY_ID": "tenant", "AWS_SECRET_ACCESS_KEY": secretKey}
	}
	s.do(func() error {
		ctx, cancel := context.WithTimeout(s.t.Context(), stepTimeout)
		defer cancel()
		_, err := s.drivers[node].Node.NodePublishVolume(ctx, req)
		return err
	})
	return req.TargetPath
}

func (s *site) reader(node int) string {
	return s.mount(node, s.options(identity, access, consistency))
}

func (s *site) writer(node int) string {
	if s.has("readonly") {
		return s.mount(node, append(s.options(identity), "writable=true"))
	}
	return s.reader(node)
}

func (s *site) viewer(node int) string { return s.mount(node, s.options(identity, consistency)) }

func (s *site) upload(name string) {
	s.do(func() error { return s.put(name, []byte(name)) })
}

func (s *site) refresh() {
	if s.has("ttl|immutable") {
		s.shardwell(0, nil, "refresh", s.uri()+"/")
	}
}

// checkEncryption fails if a node that has the option sse has stored an object of the dataset without it.
func (s *site) checkEncryption() error {
	for _, r := range s.Origin.Requests() {
		stores := r.Method == "PUT" && !r.Part && strings.HasPrefix(r.Key, "set/")
		if stores && s.has("latest") && r.SSE == "" {
			return fmt.Errorf("%s was stored without encryption", r.Key)
		}
	}
	return nil
}

func (s *site) snapshot() string {
	root, isDirectory := strings.CutPrefix(s.root, "file://")
	options := append(s.options(identity), "endpoint="+s.Origin.Endpoint(), "region="+origin.Region)
	if isDirectory {
		options = append(s.options(identity), "origin-dir="+root)
	}
	s.shardwell(0, options, "snapshot", "create", root+"/v1", s.uri())
	must(s.t, s.put("work/later", []byte("not in the snapshot")))
	return s.mount(0, append(s.options(identity, access, consistency), "snapshot="+root+"/v1"))
}

func (s *site) get() string {
	dir := s.newDir()
	s.getInto(dir)
	return dir
}

func (s *site) getInto(dir string) {
	s.shardwell(0, s.options(identity, consistency), "get", s.uri()+"/", dir)
}

func (s *site) keepVersions() {
	if s.has("directory|peer") { // versitygw has no peer durability in a versioned bucket
		return
	}
	client, err := s.Origin.Client()
	must(s.t, err)
	must(s.t, client.EnableVersioning(s.t.Context(), bucket))
}

func (s *site) warm(dir string) {
	args := []string{s.Tools.Shardwell, "warm", cmp.Or(dir, s.uri()+"/")}
	if dir == "" && s.has("mounted") {
		args = append(args, "--force")
	}
	if dir == "" && s.has("keyfile") { // warm has no flag for it
		args = append([]string{"env", "SHARDWELL_CREDENTIALS_FILE=" + s.path("keys")}, args...)
	}
	s.run(0, args...)
}

func (s *site) sync(dir string) { s.shardwell(0, nil, "sync", dir) }

func (s *site) cached(step func()) {
	start := time.Now()
	step()
	if s.has("mounted drain") { // the drain has reported that it lost data
		return
	}
	s.do(func() error {
		for _, r := range s.Origin.Requests().Of(origin.OpGet) {
			if r.At.After(start) && strings.HasPrefix(r.Key, "set/work/") && !isArrival(r) {
				return fmt.Errorf("%s was not cached", r.Key)
			}
		}
		return nil
	})
}
