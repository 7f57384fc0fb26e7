package main

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// Without a terminal, the meter prints a line every five seconds once the total is known.
func TestMeterWritesLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		m := newMeter(&out, "checked")
		for second := range int64(12) {
			if second < 6 {
				m.set(0, 0)
			} else {
				m.set(second<<20, 20<<20)
			}
			time.Sleep(time.Second)
		}
		m.stop()
		if want := "6.0 MiB of 20 MiB checked, 1.0 MiB/s, 14s left\n"; out.String() != want {
			t.Errorf("wrote %q, want %q", out.String(), want)
		}
	})
}

func TestMeterGivesNoEstimateWithoutProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		m := newMeter(&out, "cached")
		time.Sleep(2 * progressInterval)
		m.set(0, 48<<20)
		if want := "0 B of 48 MiB cached\n"; out.String() != want {
			t.Errorf("got %q, want %q", out.String(), want)
		}
	})
}
