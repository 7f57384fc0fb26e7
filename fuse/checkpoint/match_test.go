package checkpoint

import "testing"

func TestOnlyWeightsIgnoreCaseAndStep(t *testing.T) {
	for _, c := range []struct {
		pattern, name string
		want          bool
	}{
		{"*.ckpt", "run/model.ckpt-500", true}, {"*.pt", "LAST.PT", true}, {"*.pt", "a.pt-1/log", false},
		{"*.log", "train.log", true}, {"*.log", "train.log-1", false}, {"*.ckpt-?", "model.ckpt-5", true},
	} {
		if got := Match(c.pattern, c.name); got != c.want {
			t.Errorf("Match(%q, %q) = %t", c.pattern, c.name, got)
		}
	}
}
