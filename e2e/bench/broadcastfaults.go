package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
)

// waitForBytes waits until a node has received the given number of bytes.
func waitForBytes(progress func(int) int64, node int, bytes int64) error {
	deadline := time.Now().Add(10 * time.Minute)
	for progress(node) < bytes {
		if time.Now().After(deadline) {
			return errors.New("broadcast stalled")
		}
		time.Sleep(broadcastPoll)
	}
	return nil
}

// broadcastKill kills one of eight nodes halfway through.
func (b *bench) broadcastKill() error {
	var eff, copies []float64
	var results []broadcastResult
	for range b.rounds {
		err := b.broadcastIn(8, cluster.Options{}, func(x *broadcaster) error {
			k, err := x.run(nodes(8), func(progress func(int) int64) error {
				if err := waitForBytes(progress, 3, x.size/2); err != nil {
					return err
				}
				return x.c.Nodes[3].Kill()
			})
			results = append(results, k)
			eff = append(eff, k.efficiency(x.size))
			copies = append(copies, float64(k.Origin)/float64(x.size))
			return err
		})
		if err != nil {
			return err
		}
	}
	b.emit("broadcast_kill_one_efficiency", eff, results, "one of 8 nodes killed halfway; (S/B)/T of the others; target 0.8")
	b.emit("broadcast_kill_one_origin_copies", copies, nil, "origin bytes / S in the same runs; target at most 1.15")
	return nil
}

// owner returns the index of the node that owns an unstriped object.
func (x *broadcaster) owner(key string) (int, error) {
	r, err := x.c.Nodes[0].Run("warm", "--dry-run", "--json", "s3://"+bucket+"/"+key)
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(r.Stdout) {
		var e struct{ Shares []struct{ Node string } }
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			return 0, fmt.Errorf("shardwell warm --dry-run --json: %w in %s", err, line)
		}
		for _, n := range e.Shares {
			i := slices.IndexFunc(x.c.Nodes, func(c *cluster.Node) bool { return c.Name == n.Node })
			if i >= 0 {
				return i, nil
			}
		}
	}
	return 0, fmt.Errorf("no owner for %s: %s", key, r.Stdout)
}

// broadcastSlow slows a different non-owner in each round.
func (b *bench) broadcastSlow() error {
	return b.broadcastIn(8, cluster.Options{}, (*broadcaster).slow)
}

// slow measures broadcasts with one link at a quarter of the rate.
func (x *broadcaster) slow() error {
	b, slow := x.b, 0
	x.before = func(key string) error {
		if err := x.c.Nodes[slow].Host.Shape(b.broadcastLink()); err != nil {
			return err
		}
		owner, err := x.owner(key)
		if err != nil {
			return err
		}
		slow = (owner + 1 + x.serial%(len(x.c.Nodes)-1)) % len(x.c.Nodes)
		return x.c.Nodes[slow].Host.Shape(cage.Link{RateMbit: b.mbit / 4, QueueMS: broadcastQueueMS})
	}
	var fast, own, copies []float64
	var results []broadcastResult
	for range b.rounds {
		k, err := x.run(nodes(8), nil)
		if err != nil {
			return err
		}
		bound := float64(x.size) / k.Goodput
		var last time.Duration
		for i, d := range k.Each {
			if i != slow {
				last = max(last, d)
			}
		}
		results = append(results, k)
		fast = append(fast, bound/last.Seconds())
		own = append(own, bound*float64(b.mbit)/float64(b.mbit/4)/k.Each[slow].Seconds())
		copies = append(copies, float64(k.Origin)/float64(x.size))
		say("slow link of node %d: fast nodes %.3f, slow node %.3f of their bounds", slow+1, fast[len(fast)-1], own[len(own)-1])
	}
	b.emit("broadcast_slow_link_fast_nodes", fast, results,
		"one of 8 links at 25 percent rate (non-owner): (S/B)/T of the others; target 0.7")
	b.emit("broadcast_slow_link_slow_node", own, nil, "its own bound / its T in the same runs; target 0.90")
	b.emit("broadcast_slow_link_origin_copies", copies, nil, "origin bytes / S in the same runs")
	return nil
}
