package config

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"
)

func TestDays(t *testing.T) {
	const day = 24 * time.Hour
	valid := map[string]time.Duration{"7d": 7 * day, "0d": 0, "1.5d": 36 * time.Hour, "+1d30m": day + 30*time.Minute}
	for range 200 { // a failure prints its input
		days, rest := rand.N(100_000), rand.N(day)
		valid[fmt.Sprintf("%dd%v", days, rest)] = time.Duration(days)*day + rest
	}
	for text, want := range valid {
		var got Duration
		if err := got.UnmarshalText([]byte(text)); err != nil || time.Duration(got) != want {
			t.Errorf("%s: got %v, %v; want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"d", ".d", "1.2.3d", "7dd", "7d5", "7d0", "1d1d", "1h1d", "-1d", "1d-1h", "106752d"} {
		var got Duration
		if got.UnmarshalText([]byte(text)) == nil {
			t.Errorf("%s: got %v, want an error", text, got)
		}
	}
}

func TestOptionsForUsers(t *testing.T) {
	for want, change := range map[string]func(*Config){
		`"alice" is not a user ID`: func(c *Config) { c.AllowUsers = []string{"alice"} },
		`"007" is not a user ID`:   func(c *Config) { c.AllowWritable = []string{"007"} },
		`"team" is not a user ID`:  func(c *Config) { c.AllowNodeIdentity = []string{"team=*"} },
		"could join":               func(c *Config) { c.Insecure = true },
		"could profile":            func(c *Config) { c.PprofBind = "127.0.0.1:6060" },
		"in the console":           func(c *Config) { c.ConsoleBind = "127.0.0.1:7949" },
		"<nil>":                    func(c *Config) { c.AllowNodeWrites = []string{"*=s3://b/", "1001=*"} },
	} {
		c := Default()
		c.AllowUsers = []string{"1001", "*"}
		change(&c)
		if got := fmt.Sprint(c.Validate()); !strings.Contains(got, want) {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
