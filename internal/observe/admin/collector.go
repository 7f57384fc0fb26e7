package admin

import (
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/shardwell/shardwell/base/printable"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/observe/accounting"
)

// A Metric describes one Prometheus metric family.
type Metric struct {
	Name   string
	Type   string // counter, gauge or histogram
	Help   string
	Labels []string

	collect func(*scrape)
}

// Metrics returns the metrics that a node exports, in addition to those of the Go runtime.
func Metrics() []Metric {
	return slices.Concat(volumeMetrics, readMetrics, originMetrics, peerMetrics, diskMetrics, mountMetrics,
		writeMetrics, warmMetrics, pinMetrics)
}

func counter(name, help string, labels ...string) Metric {
	return Metric{Name: "shardwell_" + name, Type: "counter", Help: help, Labels: labels}
}

func gauge(name, help string, labels ...string) Metric {
	return Metric{Name: "shardwell_" + name, Type: "gauge", Help: help, Labels: labels}
}

func histogram(name, help string, labels ...string) Metric {
	return Metric{Name: "shardwell_" + name, Type: "histogram", Help: help, Labels: labels}
}

// from sets the function that emits m's samples.
func (m Metric) from(collect func(*scrape)) Metric {
	m.collect = collect
	return m
}

func (m Metric) desc() *prometheus.Desc { return prometheus.NewDesc(m.Name, m.Help, m.Labels, nil) }

// Describe implements [prometheus.Collector].
func (s *Sources) Describe(ch chan<- *prometheus.Desc) {
	for _, m := range Metrics() {
		ch <- m.desc()
	}
}

// Collect implements [prometheus.Collector]. It reads the components' atomic counters, so the data
// path does not depend on Prometheus.
func (s *Sources) Collect(ch chan<- prometheus.Metric) {
	s.collect(&scrape{ch: ch, volumes: s.Ledger.Groups(), named: true})
}

// WithoutNames returns a collector that hides the names of tenants and their files. It reports all mounts as one group,
// with the dataset label [accounting.OtherDataset].
func (s *Sources) WithoutNames() prometheus.Collector { return unnamed{s} }

type unnamed struct{ *Sources }

func (u unnamed) Collect(ch chan<- prometheus.Metric) {
	all := accounting.Group{Dataset: accounting.OtherDataset, Counters: u.Ledger.Total()}
	for _, g := range u.Ledger.Groups() {
		all.UploadBytes = max(all.UploadBytes, g.UploadBytes)
	}
	u.collect(&scrape{ch: ch, volumes: []accounting.Group{all}})
}

func (s *Sources) collect(sc *scrape) {
	sc.Sources = s
	sc.fuse = s.Mounts.Stats()
	sc.pins = sc.describePins()
	for _, m := range Metrics() {
		sc.desc = m.desc()
		sc.valueType = prometheus.GaugeValue
		if m.Type == "counter" {
			sc.valueType = prometheus.CounterValue
		}
		m.collect(sc)
	}
}

// A scrape is one run of Collect. Its desc and valueType describe the current metric.
type scrape struct {
	*Sources
	fuse      mount.Stats
	volumes   []accounting.Group
	pins      map[pinLabels]pinFigures
	named     bool // the client may see the names of tenants and their files
	ch        chan<- prometheus.Metric
	desc      *prometheus.Desc
	valueType prometheus.ValueType
}

func (s *scrape) emit(v int64, labels ...string) {
	s.ch <- prometheus.MustNewConstMetric(s.desc, s.valueType, float64(v), escaped(labels)...)
}

func (s *scrape) emitBool(v bool, labels ...string) {
	if v {
		s.emit(1, labels...)
	} else {
		s.emit(0, labels...)
	}
}

func (s *scrape) emitHistogram(h *mount.Histogram, labels ...string) {
	buckets := make(map[float64]uint64, len(h.Buckets))
	var cumulative uint64
	for i, n := range h.Buckets[:len(h.Buckets)-1] { // the +Inf bucket is implicit
		cumulative += uint64(n)
		buckets[kernel.BucketBound(i).Seconds()] = cumulative
	}
	s.ch <- prometheus.MustNewConstHistogram(s.desc, uint64(h.Count), float64(h.Nanos)/1e9, buckets, escaped(labels)...)
}

// escaped makes label values safe to print. Tenants choose the names in them.
func escaped(labels []string) []string {
	safe := make([]string, len(labels))
	for i, label := range labels {
		safe[i] = printable.String(label)
	}
	return safe
}
