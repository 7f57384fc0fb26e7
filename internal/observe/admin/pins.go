package admin

import (
	"cmp"
	"context"
	"slices"

	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/observe/accounting"
)

// maxPinSeries bounds the pins that get their own series. Users choose how many pins there are.
const maxPinSeries = 256

// pinMetrics describe the pins in this node's zone. Only a scrape that may see names gets their owners and datasets.
var pinMetrics = []Metric{
	gauge("pin_bytes", "Size of each of the zone's 256 largest pins. Aggregate with max.", "owner", "dataset").
		perPin(func(s *scrape, l pinLabels, f pinFigures) { s.emit(f.bytes, l.owner, l.dataset) }),
	gauge("pin_expiry_timestamp_seconds", "When such a pin ends, in Unix time.", "owner", "dataset").
		perPin(func(s *scrape, l pinLabels, f pinFigures) { s.emit(f.until, l.owner, l.dataset) }),
	gauge("pin_cached_bytes",
		"This node's part of a user's or team's pin. It is complete if the sum reaches pin_bytes.",
		"owner", "dataset").
		perPin(func(s *scrape, l pinLabels, f pinFigures) {
			if f.isMeasured {
				s.emit(f.cached, l.owner, l.dataset)
			}
		}),
	gauge("pin_used_bytes", "What the pins of a user or team count against its limit. Aggregate with max.", "owner").
		perPinAccount(func(a dataset.PinAccount) int64 { return a.UsedBytes }),
	gauge("pin_limit_bytes", "That limit, in this node's zone. Aggregate with max.", "owner").
		perPinAccount(func(a dataset.PinAccount) int64 { return a.LimitBytes }),
	counter("warmup_fetched_bytes_total", "Bytes that any node fetched for the warm-ups that this node coordinated.",
		"tenant").
		from(func(s *scrape) {
			totals := make(map[string]int64)
			for tenant, bytes := range s.Warm.FetchedByTenant() {
				if !s.named {
					tenant = ""
				}
				totals[tenant] += bytes
			}
			for tenant, bytes := range totals {
				s.emit(bytes, tenant)
			}
		}),
}

type pinLabels struct{ owner, dataset string }

// pinFigures describes the pins that have the same labels.
type pinFigures struct {
	bytes, cached int64
	until         int64 // of the first to end
	isMeasured    bool  // cached is known
}

// describePins returns the figures of the largest pins.
func (s *scrape) describePins() map[pinLabels]pinFigures {
	userPins := s.Datasets.UserPins()
	var cached map[string]int64
	if len(userPins) > 0 && s.named {
		cached = s.Usage.UserPins(context.Background()) // it waits for a few seconds at most
	}
	pins := slices.DeleteFunc(slices.Concat(s.Datasets.Pins(), userPins), func(pin dataset.Pin) bool {
		return !pin.Zones.Contains(s.Cluster.Ring.Zone())
	})
	slices.SortStableFunc(pins, func(a, b dataset.Pin) int { return cmp.Compare(b.Bytes, a.Bytes) })
	figures := make(map[pinLabels]pinFigures)
	for _, pin := range pins {
		labels := pinLabels{dataset: accounting.OtherDataset}
		if s.named {
			labels.owner = cmp.Or(pin.Tenant, dataset.RootTenant)
			labels.dataset = dataset.URI(pin.Dataset)
		}
		f, isListed := figures[labels]
		if !isListed && len(figures) == maxPinSeries {
			continue
		}
		f.bytes += pin.ListedBytes()
		f.cached += cached[pin.Name]
		f.until = min(cmp.Or(f.until, pin.Until.Unix()), pin.Until.Unix())
		f.isMeasured = (f.isMeasured || !isListed) && pin.IsUserPin() && cached != nil
		figures[labels] = f
	}
	return figures
}

// perPin sets the function that emits m's sample for one pin.
func (m Metric) perPin(collect func(*scrape, pinLabels, pinFigures)) Metric {
	return m.from(func(s *scrape) {
		for labels, figures := range s.pins {
			collect(s, labels, figures)
		}
	})
}

// perPinAccount makes m emit a figure for each owner of the users' pins.
func (m Metric) perPinAccount(figure func(dataset.PinAccount) int64) Metric {
	return m.from(func(s *scrape) {
		zone := s.Cluster.Ring.Zone()
		owners := make(map[string]bool)
		for _, pin := range s.Datasets.UserPins() {
			if s.named && pin.LimitZone == zone {
				owners[pin.Tenant] = true
			}
		}
		for owner := range owners {
			s.emit(figure(s.Datasets.PinAccount(owner, zone)), owner)
		}
	})
}
