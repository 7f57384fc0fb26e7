package evict

import (
	"strings"
	"testing"
)

func TestOrderOfVictims(t *testing.T) {
	const expiry = 20
	names := make(map[int64]string)
	selection := NewSelection(100)
	for name, c := range map[string]Candidate{
		"pinned":   {Class: Pinned, LastUse: 1},
		"reserved": {Class: Reserved, LastUse: 2},
		"expired":  {Class: Protected, LastUse: 10},
		"idle":     {Class: Idle, LastUse: 5, Rank: 30},
		"oldSave":  {Class: Protected, LastUse: 31, Mark: UnreadSave},
		"newSave":  {Class: Protected, LastUse: 32, Mark: UnreadSave},
		"paused":   {Class: Protected, LastUse: 40},
		"repeat":   {Class: Protected, LastUse: 45, Mark: UnreadRepeat},
		"busy":     {Class: Protected, LastUse: 90},
		"lru":      {Class: Recent, LastUse: 95},
		"copy":     {Class: Copy, LastUse: 99},
	} {
		c.Bytes = 10
		names[c.LastUse] = name
		selection.Offer(c)
	}
	candidates := selection.Victims()
	for _, tt := range []struct {
		class   Class
		arrival Arrival
		past    Past
		excess  int64
		want    string
	}{
		{class: Copy, want: "copy"},
		{class: Idle, want: "copy expired idle"},
		{class: Recent, want: "copy expired idle lru"},
		{class: Protected, excess: 1, want: "copy expired idle lru"},
		{class: Protected, past: Past{Known: true}, want: "copy idle lru"},
		{class: Protected, past: Past{Known: true, BeforeLast: 50}, excess: 1, want: "copy idle lru oldSave repeat expired paused"},
		{class: Protected, arrival: Arrival{Cause: Save}, want: "copy expired idle lru paused repeat busy"},
		{class: Protected, arrival: Arrival{Cause: Save}, excess: 1, want: "copy expired idle lru oldSave"},
		{class: Reserved, arrival: Arrival{Cause: WarmUp}, past: Past{Known: true, BeforeLast: 50}, want: "copy expired idle lru"},
		{class: Reserved, arrival: Arrival{Cause: ForcedWarmUp}, want: "copy expired idle lru paused repeat busy oldSave newSave"},
		{class: Protected, arrival: Arrival{Move, 25}, want: "copy expired idle"},
		{class: Protected, arrival: Arrival{Move, 7}, want: "copy idle"},
		{class: Idle, arrival: Arrival{Move, 3}, want: "copy"},
		{class: Pinned, arrival: Arrival{Move, 3}, want: "copy expired idle lru paused repeat busy oldSave newSave reserved"},
		{class: Pinned, arrival: Arrival{Cause: Reload}, want: "copy expired idle lru paused repeat busy oldSave newSave reserved"},
		{class: Pinned, arrival: Arrival{Cause: PartialReload}, want: "copy expired idle"},
		{class: Protected, arrival: Arrival{Cause: Reload}, want: "copy expired idle"},
	} {
		var got []string
		for _, c := range NewDemand(tt.class, tt.arrival, expiry, tt.past).Plan(candidates, Situation{ExcessSaveBytes: tt.excess}) {
			got = append(got, names[c.LastUse])
		}
		if strings.Join(got, " ") != tt.want {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}

func TestSampleSparesNewDataOfTheSameClass(t *testing.T) {
	var candidates []Candidate
	for _, lastUse := range []int64{10, 900, 910, 920, 930, 940} {
		candidates = append(candidates, Candidate{Class: Idle, LastUse: lastUse, Bytes: 1})
	}
	if plan := (Demand{UpTo: Idle}).Plan(candidates, Situation{Sampled: true}); len(plan) != 1 {
		t.Errorf("%d victims, want only the old one", len(plan))
	}
}
