package doctor

import (
	"context"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/observe/doctor/doctorpb"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
	"github.com/shardwell/shardwell/peer/transfer"
)

// A fakeNetwork delivers everything, except UDP to one member.
type fakeNetwork struct{ withoutUDP string }

func (f *fakeNetwork) RespondsOverUDP(_ context.Context, id string) bool { return id != f.withoutUDP }
func (f *fakeNetwork) LastStranger() (member.Stranger, bool)             { return member.Stranger{}, false }
func (f *fakeNetwork) FetchGenerated(context.Context, transfer.Target, int64, chunk.Deliver) error {
	return nil
}

func TestPeerFaults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := rpctest.New(3)
		defer c.Close()
		network := &fakeNetwork{}
		n := Node{Endpoint: c.Nodes[0].Endpoint, Status: &report.Status{Id: "n0"}, Gossip: network, Blocks: network}
		for _, peer := range c.Nodes {
			ServeProbes(peer.Endpoint, nil)
			n.Status.Members = append(n.Status.Members, &report.Member{Id: peer.ID, Name: peer.ID, State: "alive"})
		}
		peers := check{"peers", n.checkPeers}
		expect(t, runChecks(t.Context(), peers), `^ok peers: 2 of 2.*\n$`)
		network.withoutUDP = "n1"
		expect(t, runChecks(t.Context(), peers), `^fail udp: .*1 of 2.* n1 .*\n$`)
		c.Nodes[1].Frozen.Store(true)
		for _, skew := range []time.Duration{time.Minute, -time.Minute} {
			now := func() time.Time { return time.Now().Add(skew) }
			doctorpb.RegisterProbeServer(c.Nodes[2].Endpoint, probeServer{now: now})
			expect(t, runChecks(t.Context(), peers), `^fail peers: .*1 of 2.* n1 .*\nfail clock: .*n2 .*by 1m`)
		}
	})
}

// Each member must be probed by two others, or by all others in a smaller cluster.
func TestNeighborsCoverAllMembers(t *testing.T) {
	for size := 1; size <= 8; size++ {
		var members []*report.Member
		for _, i := range rand.Perm(size) {
			members = append(members, &report.Member{Id: fmt.Sprint(i), State: "alive"})
		}
		probes := make(map[string]int)
		for _, m := range members {
			for _, neighbor := range (Node{Status: &report.Status{Id: m.Id, Members: members}}).neighbors() {
				probes[neighbor.Id]++
			}
		}
		for _, m := range members {
			if probes[m.Id] != min(2, size-1) {
				t.Errorf("%d members: got the probes %v", size, probes)
			}
		}
	}
}

// compared returns the findings for three members, of which the last has the configuration odd.
func compared(usual, odd config.Config) checklist {
	own := Node{Config: usual, Status: new(report.Status)}.sharedSettings()
	var r checklist
	compareSettings(&r, own, []examination{
		{name: "a"}, {name: "b"}, {"c", &doctorpb.ExamineResponse{Settings: Node{Config: odd, Status: new(report.Status)}.sharedSettings()}},
	})
	return r
}

// Changing any one option on one member must be reported, unless the option is specific to a machine.
func TestEveryOptionIsCompared(t *testing.T) {
	usual := config.Default()
	for _, key := range machineOptions {
		if _, ok := usual.Values()[key]; !ok {
			t.Errorf("%s is not an option", key)
		}
	}
	for i := range reflect.TypeFor[config.Config]().NumField() {
		odd := usual
		switch field := reflect.ValueOf(&odd).Elem().Field(i).Addr().Interface().(type) {
		case *string:
			*field = "https://odd.example.com"
		case *[]string:
			*field = []string{"odd"}
		case *bool:
			*field = !*field
		case *int:
			*field++
		case *config.Bytes:
			*field++
		case *config.Duration:
			*field++
		}
		for key, value := range odd.Values() {
			if value == usual.Values()[key] || slices.Contains(machineOptions, key) {
				continue
			}
			result := "warn"
			if slices.Contains(namingSettings, key) {
				result = "fail"
			}
			expect(t, compared(usual, odd), result+" settings: "+key+` is ".*" on a, b, but ".*" on c`)
		}
	}
}

func TestEqualOriginsAreNotReported(t *testing.T) {
	usual, odd := config.Default(), config.Default()
	usual.Endpoint = "https://s3.example.com"
	odd.Endpoint = "https://s3.example.com/"
	odd.Name = "other"
	expect(t, compared(usual, odd), "^$")
}

func TestEndpointScheme(t *testing.T) {
	refuse := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "" {
			t.Error("the probe is signed")
		}
		http.Error(w, "<Error><Code>AccessDenied</Code></Error>", http.StatusForbidden)
	})
	t.Setenv("AWS_ACCESS_KEY_ID", "key")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	plain := httptest.NewServer(refuse)
	defer plain.Close()
	secure := httptest.NewUnstartedServer(refuse)
	secure.Config.ErrorLog = log.New(io.Discard, "", 0)
	secure.StartTLS()
	defer secure.Close()
	for endpoint, want := range map[string]string{
		plain.URL: "^ok endpoint",
		strings.Replace(plain.URL, "http", "https", 1):  "^fail endpoint: .*responds at " + plain.URL,
		strings.Replace(secure.URL, "https", "http", 1): "^fail endpoint: .*responds at " + secure.URL,
		secure.URL:           "^fail endpoint: .*certificate.*--ca-file",
		"http://127.0.0.1:1": "^fail endpoint: .*refused",
	} {
		cfg := config.Default()
		cfg.Endpoint = endpoint
		expect(t, runChecks(t.Context(), check{"endpoint", target{options: cfg}.checkEndpoint}), want)
	}
}

func TestSlowMemberIsNamed(t *testing.T) {
	sick := &report.Member{Id: "n0", Name: "sick", SlowCause: "disk", SlowFactor: 7}
	n := Node{Status: &report.Status{Id: "n0", Members: []*report.Member{sick}}, Gossip: &fakeNetwork{}}
	var r checklist
	n.checkMembers(t.Context(), &r, Request{})
	expect(t, r, `^warn slow: member sick is 7.0 times slower .* cache disks`)
}
