package admin

import (
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

func TestLabelsAreEscaped(t *testing.T) {
	for name, want := range map[string]string{"s3://b/é ": "s3://b/é ", "a\x1b[2J": `"a\x1b[2J"`, "a\xff": `"a\xff"`} {
		ch := make(chan prometheus.Metric, 2)
		s := scrape{ch: ch, desc: gauge("test", "", "dataset").desc(), valueType: prometheus.GaugeValue}
		s.emit(1, name)
		s.emitSeconds(1, name)
		for range cap(ch) {
			var m dto.Metric
			if err := (<-ch).Write(&m); err != nil || m.GetLabel()[0].GetValue() != want {
				t.Errorf("%q: got %v, %v, want %s", name, m.GetLabel(), err, want)
			}
		}
	}
}
