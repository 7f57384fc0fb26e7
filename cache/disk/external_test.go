package disk

import (
	"testing"

	"github.com/shardwell/shardwell/objstore/chunk"
)

func TestReserveExternal(t *testing.T) {
	cfg := testConfig(t.TempDir())
	cfg.BudgetBytes = 64 * chunk.MinBlockBytes
	d := openDir(t, cfg)
	before, _ := d.Usage()
	if !d.ReserveExternal(cfg.BudgetBytes / 2) {
		t.Fatal("rejected a request for half the budget")
	}
	if used, _ := d.Usage(); used != before+cfg.BudgetBytes/2 {
		t.Errorf("%d bytes used, want %d", used, before+cfg.BudgetBytes/2)
	}
	if d.ReserveExternal(cfg.BudgetBytes) {
		t.Error("more than the budget is admitted")
	}
	d.ReserveExternal(-cfg.BudgetBytes / 2)
	if used, _ := d.Usage(); used != before {
		t.Errorf("%d bytes used at the end, want %d", used, before)
	}
}
