package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/internal/config"
)

func TestDeploymentsAgreeWithTheBinary(t *testing.T) {
	keeperTimeout := config.Duration(handover.DefaultReconnectTimeout)
	for _, tt := range []struct{ file, line string }{
		{"systemd/shardwell.service", fmt.Sprint("RestartPreventExitStatus=", exitDrained)},
		{"systemd/shardwell-keeper.service", "ExecStart=/usr/bin/shardwell-keeper --socket /run/shardwell/keeper.sock"},
		{"helm/shardwell/values.yaml", fmt.Sprint("  reconnectTimeout: ", keeperTimeout)},
	} {
		text, err := os.ReadFile(filepath.Join("..", "..", "deploy", tt.file))
		if err != nil || !strings.Contains(string(text), "\n"+tt.line+"\n") {
			t.Errorf("%s lacks the line %q (error: %v)", tt.file, tt.line, err)
		}
	}
}
