package main

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/shardwell/shardwell/internal/config"
)

// earlierUnitSetting returns a setting of a unit that version 0.8 (commit 0d469b0a) shipped.
func earlierUnitSetting(t *testing.T, unit, name string) string {
	t.Helper()
	text, err := os.ReadFile("testdata/0.8/" + unit)
	if err != nil {
		t.Fatal(err)
	}
	return regexp.MustCompile(`(?m)^` + name + `=(.*)`).FindStringSubmatch(string(text))[1]
}

func TestEarlierServiceStartsWithEarlierPrintout(t *testing.T) {
	args := strings.Fields(earlierUnitSetting(t, "shardwell.service", "ExecStart"))[1:]
	node, flags, err := newRoot(streams{}).Find(args)
	if err != nil {
		t.Fatal(err)
	}
	if err := node.ParseFlags(flags); err != nil || node.Name() != "node" {
		t.Fatalf("command %s: %v", node.Name(), err)
	}
	cmd := new(cobra.Command)
	opts := configured(cmd, config.ScopeNode)
	if err := cmd.ParseFlags(flags); err != nil {
		t.Fatal(err)
	}
	opts.file = "../../internal/config/testdata/0.8/node.yaml"
	if err := opts.checkNode(); err != nil {
		t.Error(err)
	}
}

func TestEarlierMountUnit(t *testing.T) {
	list := strings.Split(earlierUnitSetting(t, "mnt-datasets.mount", "Options"), ",")
	opts, _, err := parseMountOptions(list, false)
	if err != nil {
		t.Fatal(err)
	}
	if cfg, err := opts.load(); err != nil || !cfg.AllowOther {
		t.Errorf("allow_other: %t, %v", cfg.AllowOther, err)
	}
}
