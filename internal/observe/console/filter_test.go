package console

import (
	"testing"
	"testing/synctest"
)

func TestFilterMatchesStates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := scenario{nodes: 5, name: "train", degraded: true}.start(t)
		for query, want := range map[string]string{"Unhealthy": ">4 matching", "healthy": ">2 matching", "alive": ">4 matching"} {
			checkPage(t, get(Handler(c, ""), "?q="+query), want)
		}
	})
}
