package origin

import "testing"

func TestWithoutHedges(t *testing.T) {
	get := func(client string, off, sent int64, hedge bool) Request {
		return Request{Op: OpGet, Status: 206, Client: client, Offset: off, Length: 100 - off, Bytes: sent, Hedge: hedge}
	}
	whole, part, rest := get("a", 0, 100, false), get("a", 0, 60, false), get("a", 40, 60, true)
	for name, tt := range map[string]struct {
		requests Requests
		want     int64
	}{
		"late header":         {Requests{get("a", 0, 30, true), whole}, 100},
		"late body":           {Requests{part, rest}, 100},
		"two hedges":          {Requests{get("a", 70, 30, true), part, get("a", 40, 40, true)}, 100},
		"no original":         {Requests{rest}, 60},
		"unmarked repetition": {Requests{part, get("a", 40, 60, false)}, 120},
		"other client":        {Requests{part, get("b", 40, 60, true)}, 120},
		"hedge and duplicate": {Requests{part, rest, whole}, 200},
	} {
		if got := tt.requests.WithoutHedges().Bytes(); got != tt.want {
			t.Errorf("%s: %d bytes, want %d", name, got, tt.want)
		}
	}
}
