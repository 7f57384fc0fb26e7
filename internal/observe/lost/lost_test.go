package lost

import (
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/replicated"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

type fakeGroup struct {
	mu       sync.Mutex
	members  []member.Member
	vanished []member.Vanished
}

func (g *fakeGroup) Members() []member.Member {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.members
}

func (g *fakeGroup) TakeVanished() (taken []member.Vanished) {
	g.mu.Lock()
	defer g.mu.Unlock()
	taken, g.vanished = g.vanished, nil
	return taken
}

// set changes the membership, and waits until all nodes know the result.
func (g *fakeGroup) set(members []member.Member, vanished ...member.Vanished) {
	g.mu.Lock()
	g.members, g.vanished = members, vanished
	g.mu.Unlock()
	time.Sleep(3 * time.Second)
}

func vanished(name string) member.Vanished {
	return member.Vanished{ID: "id-" + name, Name: name, Since: time.Now()}
}

// withLists runs two nodes, each with its own view of the membership.
func withLists(t *testing.T, test func(t *testing.T, groups [2]*fakeGroup, lists [2]*List)) {
	synctest.Test(t, func(t *testing.T) {
		c := rpctest.New(2)
		defer c.Close()
		var groups [2]*fakeGroup
		var lists [2]*List
		for i, n := range c.Nodes {
			groups[i] = new(fakeGroup)
			lists[i] = New(groups[i], replicated.NewOverlay(n.Endpoint, c.History.Current), nil, slog.New(slog.DiscardHandler))
			n.Go(lists[i].Run)
		}
		test(t, groups, lists)
	})
}

func TestLostMemberStaysUntilItReturnsIsDismissedOrExpires(t *testing.T) {
	withLists(t, func(t *testing.T, groups [2]*fakeGroup, lists [2]*List) {
		expect := func(when, want string) {
			t.Helper()
			for i, l := range lists {
				var names []string
				for _, m := range l.Members() {
					names = append(names, m.Name)
				}
				if fmt.Sprint(names) != want {
					t.Errorf("%s, node %d shows %v, want %s", when, i, names, want)
				}
			}
		}
		b := vanished("b")
		groups[0].set(nil, vanished("a"), b, vanished("c"))
		expect("after the loss", "[a b c]")
		groups[1].set([]member.Member{{ID: "a new ID", Name: "a"}})
		groups[1].set(nil)
		expect("after a return and a clean stop", "[b c]")
		lists[0].Dismiss([]string{"b"})
		time.Sleep(time.Second)
		groups[1].set(nil, b) // this node has a longer grace period
		expect("after a dismissal", "[c]")
		groups[1].set(nil, vanished("a"))
		expect("after a second loss", "[a c]")
		time.Sleep(Retention - time.Minute)
		expect("after almost a day", "[a c]")
		time.Sleep(time.Minute)
		expect("after a day", "[]")
	})
}

func TestNewLossesReplaceTheOldest(t *testing.T) {
	withLists(t, func(t *testing.T, groups [2]*fakeGroup, lists [2]*List) {
		var many []member.Vanished
		for i := range 3 * maxMembers {
			many = append(many, vanished(fmt.Sprint("spot-", i)))
		}
		groups[0].set(nil, many...)
		groups[0].set(nil, vanished("latest"))
		if got := lists[1].Members(); len(got) != maxMembers || got[0].Name != "latest" {
			t.Errorf("the list has %d members, the first being %v", len(got), got[0])
		}
		if dismissed := lists[1].Dismiss(nil); len(dismissed) != maxMembers || len(lists[1].Members()) > 0 {
			t.Errorf("dismissed %d members", len(dismissed))
		}
	})
}
