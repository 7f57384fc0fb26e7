//go:build alerts

package alerts

import (
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// A drill is a fault, with what the operator must learn of it.
type drill struct {
	cluster cluster.Options
	fires   []string // each has an alert's name and severity, and may have label matchers
	mayFire []string // alerts that are true but depend on timing; any other fails the drill
	names   string   // a pattern for the output of each runbook's commands
	fault   func(*site) (repair func())
}

const newDisk = "mkfs.ext4 -qF CACHE.img 256M; mount -o loop CACHE.img CACHE"

func isAny(origin.Request) bool   { return true }
func isGet(r origin.Request) bool { return r.Op == origin.OpGet }
func noRepair()                   {}

var drills = map[string]drill{
	"healthy": {
		cluster: cluster.Options{Nodes: 3},
		fault: func(s *site) func() {
			s.mount("--writable", "--durability=peer")
			s.sh("md5sum DIR/*; head -c 20M /dev/urandom >DIR/model.pt; shardwell sync DIR")
			for _, s.node = range s.Nodes {
				s.mount()
				s.sh("md5sum DIR/model.pt")
				s.must(s.node.Stop())
				s.must(s.node.Start())
				s.must(s.WaitMembers(3))
				s.sh("md5sum DIR/*")
			}
			return noRepair
		},
	},
	"dashboard":             {cluster: cluster.Options{Nodes: 2}, fault: compareSavings},
	"dashboard-lost-node":   {cluster: cluster.Options{Nodes: 3}, fault: loseDownloadsOfANode},
	"dashboard-passthrough": {cluster: cluster.Options{Nodes: 3}, fault: loadOnShortLivedMounts},
	"denied-tenant": {
		fault: func(s *site) func() {
			flag, _ := s.keys()
			s.mount(flag)
			repair := s.refuse(http.StatusForbidden, "", func(r origin.Request) bool { return r.Key == "set/0" })
			s.find(`Last error: +permission denied, `, s.sh("! md5sum DIR/0; shardwell status DIR"))
			s.find(">healthy<", s.console())
			return repair
		},
	},
	"invalid-keys": {
		cluster: cluster.Options{Nodes: 2},
		fires:   []string{"VolumeErrors warning", "OriginErrors critical"},
		names:   `no usable credentials`,
		fault: func(s *site) func() {
			s.mount()
			repair := s.refuse(http.StatusForbidden, "InvalidAccessKeyId", isAny)
			s.sh("! md5sum DIR/0")
			return func() {
				s.find(">mount errors<", s.console())
				repair()
			}
		},
	},
	"error-burst": {
		fires: []string{"VolumeErrors warning"},
		names: `Last error: +input/output error, \S+ ago`,
		fault: func(s *site) func() {
			repair := s.refuse(http.StatusForbidden, "InvalidObjectState", isGet)
			s.mount()
			s.sh("! md5sum DIR/0")
			return repair
		},
	},
	"peer-port": {
		cluster: cluster.Options{Nodes: 3},
		fires:   []string{`ClusterSplit warning member="n3"`},
		names:   `cannot reach .* n3 `,
		fault: func(s *site) func() {
			s.node = s.Nodes[2]
			repair := s.block("tcp dport 7947")
			for _, s.node = range s.Nodes {
				s.mount()
				s.sh("md5sum DIR/*")
			}
			return repair
		},
	},
	"gossip-port": {
		cluster: cluster.Options{Nodes: 3},
		fires:   []string{`ClusterSplit warning instance="10.77.0.4:7948"`},
		names:   `allow the gossip port`,
		fault: func(s *site) func() {
			s.node = s.Nodes[2]
			repair := s.block("th dport 7946", "th sport 7946")
			// The daemon's timers are not sped up. It needs about a minute, where the real alert allows fifteen.
			s.await("the node has retried its seeds", func() bool {
				return strings.Contains(s.sh("shardwell status"), "joined none")
			})
			return repair
		},
	},
	"outage": {
		fires:   []string{"CloseWaiting warning", "UploadStuck critical", "UploadBacklogOld critical", "OriginDown critical"},
		mayFire: []string{"OriginErrors", "JobWaiting"},
		names:   `close waits to store "set/model.pt"`,
		fault: func(s *site) func() {
			s.mount("--writable")
			job := s.start("{ head -c 1M /dev/zero; until [ -e CACHE.go ]; do sleep 0.1; done; } | dd of=DIR/model.pt")
			s.await("the save has begun", func() bool { return len(s.query("shardwell_staging_bytes > 0")) > 0 })
			s.must(s.Origin.Stop())
			s.sh("touch CACHE.go")
			return func() {
				s.find(`1 +1.0 MiB +1.0 MiB `, s.sh("shardwell status"))
				s.find(`still stuck: .*kill the writer`, s.sh("! shardwell sync --discard DIR"))
				s.must(s.Origin.Resume())
				s.wait(job)
			}
		},
	},
	"denied-upload": {
		cluster: cluster.Options{Nodes: 2},
		fires:   []string{"UploadStuck critical", "UploadBacklogOld critical"},
		names:   `(?s)STUCK.*access denied`,
		fault: func(s *site) func() {
			s.mount("--writable", "--durability=peer")
			repair := s.refuse(http.StatusForbidden, "", func(r origin.Request) bool {
				return r.Method == http.MethodPut && strings.HasSuffix(r.Key, "model.pt")
			})
			s.sh("cp DIR/0 DIR/first.pt; cp DIR/0 DIR/model.pt")
			return repair
		},
	},
	"killed-writer": {
		fires: []string{"SavesDiscarded warning"},
		names: `Problem: .*model.pt`,
		fault: func(s *site) func() {
			s.mount("--writable")
			job := s.start("exec dd of=DIR/model.pt < <(head -c 1M /dev/zero; sleep inf)")
			s.await("the save has begun", func() bool { return len(s.query("shardwell_staging_bytes > 0")) > 0 })
			s.must(job.Kill())
			return noRepair
		},
	},
	"node-down": {
		cluster: cluster.Options{Nodes: 2},
		fires:   []string{"NodeDown critical"},
		names:   `no node is running`,
		fault: func(s *site) func() {
			s.mount()
			s.must(s.node.Crash())
			return func() { s.must(s.node.Start()) }
		},
	},
	"no-password": {
		fires: []string{"NodeDown warning"},
		names: `n2 .* alive`,
		fault: func(s *site) func() {
			n, err := s.AddNode("--console-bind=", "--console-password-file=")
			s.must(err)
			s.must(s.WaitMembers(2))
			s.reconfigure(strings.Replace(s.config, "targets: [", "targets: ["+n.Host.IP+":7948, ", 1))
			return func() {
				s.reconfigure(s.config)
				s.Nodes = s.Nodes[:1]
				s.must(n.Stop())
			}
		},
	},
	"no-second-copy": {
		cluster: cluster.Options{Nodes: 2},
		fires:   []string{"DurabilityFallback warning"},
		mayFire: []string{"NodeDown"},
		names:   `no other live members`,
		fault: func(s *site) func() {
			s.mount("--writable", "--durability=peer")
			s.must(s.Nodes[1].Stop())
			s.sh("cp DIR/0 DIR/model.pt")
			return func() { s.must(s.Nodes[1].Start()) }
		},
	},
	"not-resumed": {
		fires: []string{"MountsNotResumed critical"},
		names: `(?s)NOT RESUMED.*/keys`,
		fault: func(s *site) func() {
			flag, path := s.keys()
			s.mount(flag, "--writable")
			s.must(s.node.Crash())
			s.must(os.Remove(path))
			s.must(s.node.Start())
			return func() { s.keys() }
		},
	},
	"keeper-down": {
		fires: []string{"KeeperDisconnected warning"},
		names: `keeper is unreachable`,
		fault: func(s *site) func() {
			s.must(s.node.Keeper.Kill())
			return func() { s.must(s.node.StartKeeper()) }
		},
	},
	"only-disk": {
		fires:   []string{`DiskUnhealthy critical state=""`, `DiskUnhealthy warning state=""`},
		mayFire: []string{"VolumeErrors", "SavesDiscarded", "UploadStuck"},
		names:   `/cache +(down|read-only)`,
		fault: func(s *site) func() {
			s.replaceDisk(newDisk)
			s.mount("--writable")
			const shutdown, withoutLogFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN
			disk, err := os.Open(s.node.CacheDir)
			s.must(err)
			defer disk.Close()
			s.must(unix.IoctlSetPointerInt(int(disk.Fd()), shutdown, withoutLogFlush))
			s.sh("! echo weights | dd of=DIR/model.pt")
			return func() {
				s.sh("shardwell umount DIR")
				s.replaceDisk("umount -l CACHE; rm CACHE.img; " + newDisk)
			}
		},
	},
	"full-disk": {
		fires: []string{"PinnedDataEvicted warning"},
		names: `has shrunk`,
		fault: func(s *site) func() {
			s.replaceDisk("mount -t tmpfs -o size=96m tmpfs CACHE")
			s.sh("shardwell warm --pin=1h URI; fallocate -l 56M CACHE/of-others")
			return func() { s.sh("rm CACHE/of-others") }
		},
	},
	"bit-rot": {
		fires: []string{"CorruptBlocks warning"},
		names: `checksum`,
		fault: func(s *site) func() {
			s.sh("shardwell warm URI")
			s.sh("for f in CACHE/objects/*/*.data; do echo rot | dd of=$f conv=notrunc; done")
			s.mount("--verify-reads=always")
			s.sh("md5sum DIR/*")
			return noRepair
		},
	},
	"throttling": {
		fires:   []string{"OriginErrors warning"},
		mayFire: []string{"JobWaiting", "VolumeErrors"},
		names:   `throttled`,
		fault: func(s *site) func() {
			s.train(1<<10, time.Second/2)
			var requests atomic.Int64
			return s.refuse(http.StatusServiceUnavailable, "", func(origin.Request) bool { return requests.Add(1)%4 == 0 })
		},
	},
	"slow-origin": {
		fires: []string{`JobWaiting warning cause="origin"`},
		names: `mainly for data from the origin`,
		fault: func(s *site) func() {
			s.Origin.SetProfile(origin.Profile{TotalRate: 256 << 10})
			s.train(512<<10, time.Second)
			return func() { s.Origin.SetProfile(origin.Profile{}) }
		},
	},
	"zone-cut-off": {
		// The timeout outlasts the drill, so that no read fails.
		cluster: cluster.Options{Nodes: 2, Zones: []string{"a", "b"}, Flags: []string{"--origin-timeout=5m"}},
		fires:   []string{"CrossZoneTraffic warning", "OriginDown critical"},
		mayFire: []string{"OriginErrors", "JobWaiting"},
		names:   `cut off`,
		fault: func(s *site) func() {
			s.train(4<<20, time.Second)
			return s.block("ip saddr " + s.Origin.Host.IP)
		},
	},
	"slow-link": {
		cluster: cluster.Options{Nodes: 4, Weights: []int{1, 1, 1, 3}},
		fires:   []string{`MemberSlow warning member="n4"`},
		mayFire: []string{"JobWaiting"},
		names:   `member n4 is .* slower`,
		fault: func(s *site) func() {
			s.must(s.Nodes[3].Host.Shape(cage.Link{RateMbit: 8}))
			s.train(8<<20, time.Second)
			return func() { s.must(s.Nodes[3].Host.Shape(cage.Link{})) }
		},
	},
}
