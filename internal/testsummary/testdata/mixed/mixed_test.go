package mixed

import (
	"testing"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/base/shorttest"
)

func TestPasses(t *testing.T)        { t.Log("noise") }
func TestLong(t *testing.T)          { shorttest.Skip(t) }
func TestPartlyLong(t *testing.T)    { t.Run("", TestLong) }
func TestSkipped(t *testing.T)       { machinetest.Skip(t, "a GPU") }
func TestPartlySkipped(t *testing.T) { t.Run("", TestSkipped) }

func TestFails(t *testing.T) {
	t.Run("", TestPasses)
	t.Run("", TestSkipped)
	t.Run("", func(t *testing.T) { t.Error("wrong bytes") })
}
