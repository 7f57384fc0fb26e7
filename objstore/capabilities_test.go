package objstore

import (
	"strings"
	"testing"
)

func TestEveryUnenforcedConditionGivesAShortWarning(t *testing.T) {
	for unenforced := range 1 << len(conditions) {
		c := make(Capabilities)
		for i, entry := range conditions {
			c[entry.Condition] = []string{Native, Unenforced}[unenforced>>i&1]
		}
		warning := c.Warning()
		if len(warning) > 100 || strings.Contains(warning, "one writer") != (unenforced != 0) {
			t.Fatalf("%v: the warning is %q", c, warning)
		}
	}
}
