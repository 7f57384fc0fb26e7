package dataset_test

import (
	"bytes"
	"os"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/datasettest"
)

// Version 0.8 (commit 0d469b0a) saved testdata/0.8/tenantRules at the start of a synctest bubble's clock. It has these
// pins, and a third that was released. Never regenerate the file.
func goldenUserPins() []dataset.Rule {
	in := func(prefix string) evict.Dataset {
		return evict.Dataset{Origin: "https://s3.example.com", Bucket: "team", Prefix: prefix}
	}
	until := time.Now().Add(goldenTTL)
	pins := []dataset.Rule{
		dataset.NewUserPin("user/1001", "", in("train/\xff"), until),
		dataset.NewUserPin("user/1002", "eu-1a", in("eval/"), until),
	}
	pins[1].Zones = dataset.NewZones("eu-1a")
	for i := range pins {
		pins[i].Bytes = 1 << 30
		pins[i].LimitBytes = 4 << 30
	}
	return pins
}

func TestGoldenUserPins(t *testing.T) {
	data, err := os.ReadFile("testdata/0.8/tenantRules")
	check(t, err)
	state := new(datasettest.State)
	check(t, state.WriteState("tenantRules", data))
	withGoldenRegistry(t, state, func(t *testing.T, r *dataset.Registry) {
		want := goldenUserPins()
		time.Sleep(3 * time.Second) // the release came a second later
		if got := r.Reservations(); !slices.Equal(got, want) {
			t.Errorf("pins are\n%+v, want\n%+v", got, want)
		}
		for _, pin := range want { // nodes of 0.8 must understand what this version sends
			encoded, err := proto.Marshal(dataset.EncodeRule(pin))
			check(t, err)
			if !bytes.Contains(data, encoded) {
				t.Errorf("version 0.8 encodes %+v differently", pin)
			}
		}
	})
}
