package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// restoreRounds emits the efficiency and the origin copies of a restore.
func (b *bench) restoreRounds(name string, r groupRestore, detail string) error {
	var efficiency, copies []float64
	var results []groupResult
	for range b.rounds {
		result, err := b.restoreOnGroup(r)
		if err != nil {
			return err
		}
		results = append(results, result)
		efficiency = append(efficiency, result.Efficiency)
		copies = append(copies, result.OriginCopies)
	}
	b.emit(name+"_efficiency", efficiency, results, "%s; %s", b.describe(r), detail)
	b.emit(name+"_origin_copies", copies, nil, "origin bytes over the size, in the same rounds")
	return nil
}

func (b *bench) describe(r groupRestore) string {
	return fmt.Sprintf("%d nodes at %d Mbit/s read %d x %d MiB", groupNodes, b.mbit, r.shards, r.shardBytes>>20)
}

func (b *bench) broadcastFile() error {
	r := groupRestore{shards: 1, shardBytes: b.broadcastMiB << 20, striped: true}
	return b.restoreRounds("broadcast", r, "striped; target 0.90")
}

func (b *bench) broadcastModel() error {
	r := groupRestore{shards: 4, shardBytes: b.broadcastMiB << 20 / 4, striped: true}
	return b.restoreRounds("broadcast_model", r, "striped, in order; target 0.88")
}

// halfRestore returns the restore that the rows with a disturbance share.
func (b *bench) halfRestore() groupRestore {
	return groupRestore{shards: 1, shardBytes: b.broadcastMiB << 20 / 2}
}

func (b *bench) broadcastStaggered() error {
	r := b.halfRestore()
	r.stagger = 5 * time.Second
	return b.restoreRounds("broadcast_staggered", r, "starts spread over 5 s, timed from the last; target 0.87")
}

func (b *bench) broadcastKill() error {
	r := b.halfRestore()
	r.fault = killedHalfway
	r.victim = groupNodes / 2
	return b.restoreRounds("broadcast_kill_one", r, "one is killed halfway; target 0.8")
}

// broadcastStraggler slows another node in each round, but never the file's only owner.
func (b *bench) broadcastStraggler() error {
	victims := rand.Perm(groupNodes)
	victims = slices.DeleteFunc(victims, func(victim int) bool { return victim == 0 })
	return b.stragglerRounds("broadcast_straggler_over_healthy", b.halfRestore(), victims, 0.9)
}

// broadcastStripedStraggler slows a node that owns a part of the file, as every node does.
func (b *bench) broadcastStripedStraggler() error {
	r := b.halfRestore()
	r.striped = true
	return b.stragglerRounds("broadcast_striped_straggler_over_healthy", r, rand.Perm(groupNodes), 0.8)
}

// broadcastOwnerStraggler slows the file's only owner.
func (b *bench) broadcastOwnerStraggler() error {
	return b.stragglerRounds("broadcast_owner_straggler_over_healthy", b.halfRestore(), []int{0}, 0.8)
}

// stragglerRounds compares a healthy restore with rounds in which the victims take turns at having a slow link.
func (b *bench) stragglerRounds(measure string, r groupRestore, victims []int, target float64) error {
	healthy, err := b.restoreOnGroup(r)
	if err != nil {
		return err
	}
	var speeds []float64
	var results []groupResult
	r.fault = slowLink
	for round := range b.rounds {
		r.victim = victims[round%len(victims)]
		result, err := b.restoreOnGroup(r)
		if err != nil {
			return err
		}
		results = append(results, result)
		speeds = append(speeds, result.Efficiency/healthy.Efficiency)
	}
	b.emit(measure, speeds, map[string]any{"healthy": healthy, "rounds": results},
		"%s; speed of the others when one link has a quarter of the rate; target %.2f in each round",
		b.describe(r), target)
	return nil
}
