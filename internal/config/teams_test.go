package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestTeams(t *testing.T) {
	r, err := Load(Inputs{Environ: []string{"SHARDWELL_ALLOW_USERS=*", "SHARDWELL_TEAM=30=40,10,20=0"}})
	if err != nil {
		t.Fatal(err)
	}
	got := fmt.Sprint(r.TeamsOf(20, []int{10, 20, 30, 99}), r.TeamsOf(1, []int{99}), r.TeamPinPercents(), r.Teams)
	if want := "[group/20 group/30 group/10] [] map[group/10:20 group/20:0 group/30:40] [30=40 10 20=0]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	for teams, want := range map[string]string{
		"no-such-group": "getent group", "root,0": "twice", "@root=5,0": "twice",
		"=5": "getent group", "1=101": "percentage", "1=": "percentage", "1,1=5": "twice", "1": "--allow-users",
	} {
		if _, err := Load(Inputs{Environ: []string{"SHARDWELL_TEAM=" + teams}}); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", teams, err, want)
		}
	}
}
