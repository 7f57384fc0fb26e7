package transfer

import (
	"context"
	"errors"
	"net"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// sending is a send loop to one member, at a rate in bytes a second; idle is the part of the time in which
// nothing is written to it.
func sending(p *pace, member string, rate, idle float64, seconds int) (could float64) {
	const block = 64 << 10
	each := time.Duration(block / rate * float64(time.Second))
	for end := time.Now().Add(time.Duration(seconds) * time.Second); time.Now().Before(end); {
		p.begin(member, time.Now())
		time.Sleep(time.Duration(float64(each) * (1 - idle)))
		found, _ := p.end(member, block, time.Now())
		could = max(could, found)
		time.Sleep(time.Duration(float64(each) * idle))
	}
	return could
}

func TestPace(t *testing.T) {
	const link = 4 << 20
	for _, tt := range []struct {
		name       string
		came       float64 // bytes a second that come to this node
		rate, idle float64
		slow       bool
	}{
		{"a link that is full", link, link, 0, false},
		{"a slow member", link, link / 4, 0, true},
		{"a member that asks for little", link, link / 4, 0.5, false},
		{"this node's own slow link", link / 4, link / 4, 0, false},
		{"half of a link", link, link / 2, 0, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				begin := time.Now()
				p := newPace(func() int64 { return int64(tt.came * time.Since(begin).Seconds()) })
				could := sending(p, "m", tt.rate, tt.idle, 8)
				if (could > 0) != tt.slow || tt.slow && (could < link/2 || could > 2*link) {
					t.Errorf("could send %.0f bytes/s", could)
				}
				time.Sleep(time.Minute) // what was found is forgotten
				if could := sending(p, "m", link, 0.5, 1); could > 0 {
					t.Errorf("still slow: %.0f", could)
				}
			})
		})
	}
}

// A slow member is found beside one that takes more, also when both together fill the link, unless they take alike.
func TestPaceOfTwo(t *testing.T) {
	const link = 4 << 20
	for _, tt := range []struct {
		name     string
		m, other float64 // bytes a second
		slow     bool
	}{{"room is left", link / 5, link * 0.45, true}, {"the link is full", link / 5, link * 3 / 4, true}, {"so it is, and they take alike", link / 3, link * 0.6, false}} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				begin := time.Now()
				p := newPace(func() int64 { return int64(link * time.Since(begin).Seconds()) })
				var wg sync.WaitGroup
				wg.Go(func() {
					if could := sending(p, "other", tt.other, 0, 8); could > 0 {
						t.Errorf("the other one could be sent %.0f bytes/s", could)
					}
				})
				if could := sending(p, "m", tt.m, 0, 8); (could > 0) != tt.slow {
					t.Errorf("could send %.0f bytes/s", could)
				}
				wg.Wait()
			})
		})
	}
}

// Who was slow, or whose link was full, and takes what little there is now, is not told that it is slow.
func TestPaceForgets(t *testing.T) {
	const link = 4 << 20
	synctest.Test(t, func(t *testing.T) {
		begin := time.Now()
		p := newPace(func() int64 { return int64(link * time.Since(begin).Seconds()) })
		if could := sending(p, "m", link/5, 0, 4); could == 0 {
			t.Fatal("not found slow")
		}
		sending(p, "m", link/5, 0.5, 1)
		if could := sending(p, "m", link/5, 0.5, 3); could > 0 {
			t.Errorf("could send %.0f bytes/s", could)
		}
	})
}

// A node whose own link has become slow does not hold its takers to be.
func TestPaceOfALinkThatBecomesSlow(t *testing.T) {
	const link = 4 << 20
	synctest.Test(t, func(t *testing.T) {
		begin := time.Now()
		p := newPace(func() int64 {
			past := time.Since(begin).Seconds()
			return int64(link * (min(past, 5) + max(0, past-5)/4))
		})
		sending(p, "m", link, 0, 5)
		if could := sending(p, "m", link/4, 0, 20); could > 0 {
			t.Errorf("could send %.0f bytes/s", could)
		}
	})
}

// A slow member is told what came to this node before that fell, as it does when this node comes to stand behind it.
func TestPaceTellsWhatCameBefore(t *testing.T) {
	const link = 4 << 20
	synctest.Test(t, func(t *testing.T) {
		begin := time.Now()
		p := newPace(func() int64 { return int64(link * min(time.Since(begin).Seconds(), 1.25)) })
		if could := sending(p, "m", link/4, 0, 2); could < 0.9*link {
			t.Errorf("could send %.0f bytes/s, want %d", could, link)
		}
	})
}

// Writes to a member that takes nothing wait soon: the kernel does not hide a slow link behind megabytes.
func TestLittleWaitsInTheKernel(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	taker, err := net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr))
	if err != nil {
		t.Fatal(err)
	}
	defer taker.Close()
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	configureSocket(accepted)
	c := accepted
	if err := errors.Join(taker.SetReadBuffer(64<<10), c.SetWriteDeadline(time.Now().Add(200*time.Millisecond))); err != nil {
		t.Fatal(err)
	}
	if n, err := c.Write(make([]byte, 16<<20)); n > 1<<20 || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the kernel took %d bytes: %v", n, err)
	}
}

// An answer that is cut ends though its next block is always there.
func TestCutEndsAnAnswerThatNeverWaits(t *testing.T) {
	inBubble(t, 512<<10, nil, func(t *testing.T, r *rig) {
		req := r.request(0)
		req.Background, req.OnlyIfCached = true, true
		r.before = func(_ context.Context, sent int) error {
			if sent == 2 {
				r.sender.CutFills(req.ID)
			}
			return nil
		}
		if order, err := r.fetch(t, req); len(order) != 2 || !errors.Is(err, ErrUnreachable) {
			t.Errorf("blocks %v came, and %v", order, err)
		}
	})
}

// TestPaceBounded forgets members that nothing is sent to.
func TestPaceBounded(t *testing.T) {
	p := newPace(func() int64 { return 0 })
	now := time.Now()
	for i := range 3 * maxTakers {
		member := string(rune('a'+i%26)) + time.Duration(i).String()
		p.begin(member, now)
		p.end(member, 1, now)
		now = now.Add(10 * time.Millisecond)
		if len(p.takers) > maxTakers {
			t.Fatalf("%d members", len(p.takers))
		}
	}
	if len(p.takers) > 200 {
		t.Errorf("%d members are remembered", len(p.takers))
	}
}

// A member hears that it is slow though an answer to it stands still, and that it sends slowly, and says what comes to it.
func TestSlowIsTold(t *testing.T) {
	type told struct {
		what   string
		object chunk.ObjectID
		rate   float64
	}
	heard := make(chan told, 1)
	r := start(t, newLender(t, 100<<10, false), func(s *ServerConfig, _ *ClientConfig) {
		s.OnSlow = func(_ string, object chunk.ObjectID, rate float64) { heard <- told{"slow", object, rate} }
		s.OnNarrow = func(_ string, object chunk.ObjectID, rate float64) { heard <- told{"narrow", object, rate} }
		s.TakesLess = func(rate float64) bool { return rate > 3<<20 }
	})
	id := r.request(0).ID
	for what, tell := range map[string]func(context.Context, Target, chunk.ObjectID, float64) error{"slow": r.client.Slow, "narrow": r.client.Narrow} {
		if err := tell(t.Context(), r.to, id, 5<<20); err != nil {
			t.Fatal(err)
		}
		if got := <-heard; got != (told{what, id, 5 << 20}) {
			t.Errorf("%+v", got)
		}
	}
	for rate, want := range map[float64]bool{2 << 20: false, 4 << 20: true} {
		if got, err := r.client.TakesLess(t.Context(), r.to, id, rate); got != want || err != nil {
			t.Errorf("beside %v bytes/s: %v, %v", rate, got, err)
		}
	}
}
