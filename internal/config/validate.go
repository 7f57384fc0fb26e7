package config

import (
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shardwell/shardwell/fuse/prefetch"
)

// Valid values of the enumerated options.
var (
	logLevels   = []string{"debug", "info", "warn", "error"}
	logFormats  = []string{"text", "json"}
	addressings = []string{"auto", "path", "virtual"}
	verifyReads = []string{"auto", "always"}

	cachePolicies   = []string{"epoch", "lru", "none"}
	durabilities    = []string{DurabilityBucket, DurabilityPeer}
	backgroundFills = []string{FillAuto, FillOff}
)

// maxPrefetchShards is a sanity limit; the prefetch byte budget usually applies first.
const maxPrefetchShards = 256

// A problem is a validation failure. [Resolved] converts it to an [Error] with the options'
// sources.
type problem struct {
	options []string // flag names
	what    string
	do      string
}

func (p *problem) Error() string { return (&Error{What: p.what, Do: p.do}).Error() }

// Validate returns an error for the first invalid value or combination. It performs no I/O.
func (c Config) Validate() error {
	for _, check := range [...]func(Config) *problem{
		checkChoices, checkGeometry, checkCacheDirs, checkAddresses, checkExposure, checkConsole, checkMember,
		checkNode, checkEndpoint, checkProxy, checkClouds, checkOriginLimits, checkCredentials, checkMount,
		checkUsers, checkCSI, checkDeclaredMounts,
	} {
		if p := check(c); p != nil {
			return p
		}
	}
	return nil
}

// checkChoices checks the options that take one of a few words.
func checkChoices(c Config) *problem {
	for _, o := range [...]struct {
		name, value string
		valid       []string
		noun, do    string
	}{
		{"log-level", c.LogLevel, logLevels, "a log level", "use debug, info, warn or error"},
		{"log-format", c.LogFormat, logFormats, "a log format", "use text or json"},
		{"addressing", c.Addressing, addressings, "an addressing style", "use auto, path or virtual"},
		{"durability", c.Durability, durabilities, "a durability mode", "use bucket or peer"},
		{"cache-policy", c.CachePolicy, cachePolicies, "a cache policy", "use epoch, lru or none"},
		{"verify-reads", c.VerifyReads, verifyReads, "a verification mode", "use auto or always"},
		{"background-fill", c.BackgroundFill, backgroundFills, "a background fill mode",
			"use auto or off; shardwell warm loads a whole dataset"},
	} {
		if !slices.Contains(o.valid, o.value) {
			return &problem{[]string{o.name}, fmt.Sprintf("%q is not %s", o.value, o.noun), o.do}
		}
	}
	return nil
}

func checkGeometry(c Config) *problem {
	if err := c.Geometry().Validate(); err != nil {
		return &problem{[]string{"chunk-size"}, err.Error(), ""}
	}
	return nil
}

func checkCacheDirs(c Config) *problem {
	for i, d := range c.CacheDirs {
		if d.Budget > 0 && d.Budget < c.ChunkSize {
			return &problem{
				[]string{"cache-dir"},
				fmt.Sprintf("cache directory %s: a size of %s is smaller than one chunk (%s)", d.Path, d.Budget,
					c.ChunkSize),
				"use a value like " + d.Path + "=100Gi, or omit =SIZE to use the available space",
			}
		}
		for _, e := range c.CacheDirs[:i] {
			if e.Path == d.Path || within(e.Path, d.Path) || within(d.Path, e.Path) {
				return &problem{
					[]string{"cache-dir"},
					fmt.Sprintf("cache directories %s and %s overlap", e.Path, d.Path),
					"use separate directories",
				}
			}
		}
	}
	return nil
}

// within reports whether path is dir or a descendant of it.
func within(dir, path string) bool {
	rel, err := filepath.Rel(dir, path)
	return err == nil && rel != ".." && !strings.HasPrefix(rel, "../")
}

func checkAddresses(c Config) *problem {
	seen := map[string]string{}
	addresses := [...]struct{ name, value string }{
		{"bind", c.Bind}, {"peer-bind", c.PeerBind}, {"metrics-bind", c.MetricsBind},
	}
	for _, a := range addresses {
		if a.name == "metrics-bind" && (a.value == "" || a.value == "off") {
			continue
		}
		addr, err := netip.ParseAddrPort(a.value)
		if err != nil {
			return &problem{
				[]string{a.name},
				fmt.Sprintf("%q is not an address and port", a.value),
				"use a value like 10.0.0.5:7946, 0.0.0.0:7946 or [::1]:7946",
			}
		}
		if other, taken := seen[a.value]; taken && addr.Port() != 0 {
			return &problem{
				[]string{other, a.name},
				fmt.Sprintf("--%s and --%s are both %s", other, a.name, a.value),
				"use different ports",
			}
		}
		seen[a.value] = a.name
	}
	if c.PprofBind != "" && c.PprofBind != "off" {
		if addr, err := netip.ParseAddrPort(c.PprofBind); err != nil || !addr.Addr().IsLoopback() {
			return &problem{
				[]string{"pprof-bind"},
				fmt.Sprintf("%q is not a loopback address and port", c.PprofBind),
				"profiles are not authenticated; use 127.0.0.1:6060 and a tunnel",
			}
		}
	}
	if c.Advertise != "" && !validAdvertise(c.Advertise) {
		return &problem{
			[]string{"advertise"},
			fmt.Sprintf("%q is not an IP address, a network or an interface name", c.Advertise),
			"use a value like 10.0.0.5, 10.0.0.0/16 or ib0; the ports come from --bind and --peer-bind",
		}
	}
	for _, j := range c.Join {
		host, port := j, ""
		if h, p, err := net.SplitHostPort(j); err == nil {
			host, port = h, p
		}
		if _, err := strconv.ParseUint(port, 10, 16); (port != "" && err != nil) || host == "" ||
			strings.ContainsAny(host, " /@") {
			return &problem{
				[]string{"join"},
				fmt.Sprintf("%q is not a valid seed address", j),
				"use a value like node-1, node-1:7946 or 10.0.0.5:7946",
			}
		}
	}
	return nil
}

// maxInterfaceName is the limit of Linux, in bytes.
const maxInterfaceName = 15

func validAdvertise(spec string) bool {
	_, err := netip.ParsePrefix(spec)
	isName := len(spec) <= maxInterfaceName && !strings.ContainsAny(spec, "/: \t")
	return isName || err == nil || net.ParseIP(spec) != nil
}

// checkExposure restricts a node without a secret to loopback, because anyone who can connect could
// read or poison its cache.
func checkExposure(c Config) *problem {
	if c.SecretFile != "" && c.Insecure {
		return &problem{
			[]string{"secret-file", "insecure"},
			"--secret-file and --insecure are mutually exclusive",
			"remove --insecure",
		}
	}
	if c.SecretFile == "" && (c.PeerTLSDir != "" || c.PeerPlaintextData) {
		return &problem{
			[]string{"peer-tls-dir", "peer-plaintext-data"},
			"--peer-tls-dir and --peer-plaintext-data require a cluster secret",
			"set --secret-file",
		}
	}
	if c.SecretFile != "" || c.Insecure {
		return nil
	}
	for _, a := range [...]struct{ name, value string }{{"bind", c.Bind}, {"peer-bind", c.PeerBind}} {
		if addr, err := netip.ParseAddrPort(a.value); err == nil && !addr.Addr().IsLoopback() {
			return &problem{
				[]string{a.name},
				fmt.Sprintf("refusing to listen on %s without a secret", a.value),
				"set --secret-file, or --insecure on a trusted network",
			}
		}
	}
	return nil
}

// checkConsole requires a password beyond loopback, because the console shows dataset names.
func checkConsole(c Config) *problem {
	off := c.ConsoleBind == "" || c.ConsoleBind == "off"
	switch addr, err := netip.ParseAddrPort(c.ConsoleBind); {
	case off && (c.MetricsBind == "" || c.MetricsBind == "off") && c.ConsolePasswordFile != "":
		return &problem{[]string{"console-password-file"}, "the console and the metrics are off", "set --console-bind"}
	case off:
	case err != nil:
		return &problem{
			[]string{"console-bind"},
			fmt.Sprintf("%q is not an address and port", c.ConsoleBind),
			"use a value like 127.0.0.1:7949",
		}
	case !addr.Addr().IsLoopback() && c.ConsolePasswordFile == "":
		return &problem{
			[]string{"console-bind"},
			"refusing to serve the console on " + c.ConsoleBind + " without a password",
			"set --console-password-file",
		}
	}
	return nil
}

func checkMember(c Config) *problem {
	const maxLabelBytes = 63 // labels must fit in 512 bytes of gossip metadata
	for _, l := range [...]struct{ name, value string }{{"zone", c.Zone}, {"rack", c.Rack}, {"name", c.Name}} {
		if len(l.value) > maxLabelBytes {
			return &problem{
				[]string{l.name},
				fmt.Sprintf("%q is longer than %d bytes", l.value, maxLabelBytes),
				"shorten it",
			}
		}
	}
	if c.Weight < 1 || c.Weight > 16 {
		return &problem{
			[]string{"weight"},
			fmt.Sprintf("weight %d is not between 1 and 16", c.Weight),
			"use --no-owner for a node that should own no data",
		}
	}
	return nil
}

func checkNode(c Config) *problem {
	const minMemoryBytes = 64 << 20 // the runtime plus a few chunks in flight
	if c.Memory != 0 && c.Memory < minMemoryBytes {
		return &problem{[]string{"memory"}, fmt.Sprintf("memory of %s is too small", c.Memory), "use at least 64Mi"}
	}
	// A socket address holds 108 bytes, some of which a temporary suffix needs.
	const maxSocketBytes = 96
	if len(c.KeeperSocket) > maxSocketBytes {
		return &problem{
			[]string{"keeper-socket"},
			fmt.Sprintf("path %q is longer than %d bytes", c.KeeperSocket, maxSocketBytes),
			"use a shorter path",
		}
	}
	if c.ControlSocket == "" || len(c.ControlSocket) > maxSocketBytes {
		return &problem{
			[]string{"control-socket"},
			fmt.Sprintf("path %q is empty or longer than %d bytes", c.ControlSocket, maxSocketBytes),
			"use a shorter path",
		}
	}
	for _, d := range c.OriginDirs {
		if !filepath.IsAbs(d) {
			return &problem{
				[]string{"origin-dir"},
				fmt.Sprintf("%q is not an absolute path", d),
				"use the same absolute path on every node",
			}
		}
	}
	return nil
}

// parseHTTPURL parses the value of an option that must be an HTTP or HTTPS URL.
func parseHTTPURL(option, value string) (*url.URL, *problem) {
	u, err := url.Parse(value)
	isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https")
	if !isHTTP || u.Host == "" {
		f, _ := lookup(option)
		return nil, &problem{
			[]string{option},
			fmt.Sprintf("%q is not a URL", f.masked(value)),
			"use a value like https://s3.example.com",
		}
	}
	return u, nil
}

func checkEndpoint(c Config) *problem {
	if c.Endpoint == "" {
		return nil
	}
	u, p := parseHTTPURL("endpoint", c.Endpoint)
	if p != nil {
		return p
	}
	f, _ := lookup("endpoint")
	hasPath := strings.Trim(u.Path, "/") != ""
	switch {
	case hasPath || u.RawQuery != "" || u.Fragment != "":
		return &problem{
			[]string{"endpoint"},
			fmt.Sprintf("endpoint %q has a path or query", f.masked(c.Endpoint)),
			"use only scheme, host and port; the bucket belongs in s3://BUCKET/PREFIX",
		}
	case u.User != nil:
		return &problem{
			[]string{"endpoint"},
			fmt.Sprintf("endpoint %q contains credentials", f.masked(c.Endpoint)),
			"use --credentials-file or the environment",
		}
	}
	return nil
}

func checkProxy(c Config) *problem {
	if c.Proxy == "" || c.Proxy == NoProxy {
		return nil
	}
	_, p := parseHTTPURL("proxy", c.Proxy)
	return p
}

func checkOriginLimits(c Config) *problem {
	if c.MaxOriginRequests < 0 || c.MaxOriginRequests > 4096 {
		return &problem{
			[]string{"max-origin-requests"},
			fmt.Sprintf("request limit %d is not between 1 and 4096", c.MaxOriginRequests),
			"",
		}
	}
	if c.AuthTTL < Duration(time.Second) || c.AuthTTL > Duration(time.Hour) {
		return &problem{
			[]string{"auth-ttl"},
			fmt.Sprintf("%s is not between 1s and 1h", c.AuthTTL),
			"choose how long a revoked permission may remain usable",
		}
	}
	if c.OutageAuthTTL != 0 && c.OutageAuthTTL <= c.AuthTTL {
		what := fmt.Sprintf("%s is not longer than the authorization TTL of %s", c.OutageAuthTTL, c.AuthTTL)
		return &problem{[]string{"outage-auth-ttl", "auth-ttl"}, what, "use a longer time, or 0 to turn it off"}
	}
	if c.MaxStale < 0 {
		return &problem{[]string{"max-stale"}, "the age must not be negative", "use 0 to serve only pinned metadata"}
	}
	if c.ProtectFor <= 0 {
		return &problem{[]string{"protect-for"}, "the time must be positive", "use more than an epoch, such as 24h"}
	}
	if c.OriginTimeout <= 0 {
		return &problem{[]string{"origin-timeout"}, "the origin timeout must be positive", "use at least 1s"}
	}
	return nil
}

func checkCredentials(c Config) *problem {
	if c.Anonymous {
		for _, o := range [...]struct {
			name string
			set  bool
		}{
			{"credentials-file", c.CredentialsFile != ""},
			{"profile", c.Profile != ""},
			{"requester-pays", c.RequesterPays},
		} {
			if o.set {
				return &problem{
					[]string{"anonymous", o.name},
					"--anonymous and --" + o.name + " are mutually exclusive",
					"remove one",
				}
			}
		}
	}
	return nil
}

func checkMount(c Config) *problem {
	if p := checkSaves(c); p != nil {
		return p
	}
	if p := checkEncryption(c); p != nil {
		return p
	}
	if p := checkArchive(c); p != nil {
		return p
	}
	const maxID = 1<<31 - 1
	for _, i := range [...]struct {
		name  string
		value int
	}{{"uid", c.UID}, {"gid", c.GID}} {
		if i.value < -1 || i.value > maxID {
			return &problem{
				[]string{i.name},
				fmt.Sprintf("%d is not a user or group ID", i.value),
				"use a numeric ID, or -1 for the mounting user",
			}
		}
	}
	if _, err := prefetch.ParseMode(c.Prefetch); err != nil {
		return &problem{[]string{"prefetch"}, err.Error(), ""}
	}
	if c.PrefetchShards < 0 || c.PrefetchShards > maxPrefetchShards {
		return &problem{
			[]string{"prefetch-shards"},
			fmt.Sprintf("shard count %d is not between 0 and %d", c.PrefetchShards, maxPrefetchShards),
			"",
		}
	}
	return nil
}

func checkCSI(c Config) *problem {
	const maxVolumes = 1000 // below the node's limit of 1024 mounts
	if c.MaxNamespaceVolumes < 1 {
		return &problem{[]string{"max-namespace-volumes"}, "the limit must be at least 1", ""}
	}
	if c.MaxVolumes < 1 || c.MaxVolumes > maxVolumes {
		return &problem{
			[]string{"max-volumes"},
			fmt.Sprintf("volume limit %d is not between 1 and %d", c.MaxVolumes, maxVolumes),
			"",
		}
	}
	if dir := c.KubeletDir; dir != "" && (!filepath.IsAbs(dir) || filepath.Clean(dir) != dir || dir == "/") {
		return &problem{[]string{"kubelet-dir"}, fmt.Sprintf("%q is not a clean absolute path", dir), ""}
	}
	return nil
}
