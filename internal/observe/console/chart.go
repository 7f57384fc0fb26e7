package console

import (
	"fmt"
	"html/template"
	"slices"

	"github.com/dustin/go-humanize"
	"github.com/go-analyze/charts"

	"github.com/shardwell/shardwell/internal/report"
)

// minChartSamples gives the chart of a new cluster a width of one minute.
const minChartSamples = 13

// renderChart draws history, which is newest first, as SVG. The result is safe to embed because it
// contains only numbers and fixed text.
func renderChart(history []*report.Rates) template.HTML {
	series := make([][]float64, 4)
	var labels []string
	for i, r := range slices.Backward(history) {
		for j, v := range []int64{r.Origin, r.Peers, r.Local, r.Read} {
			series[j] = append(series[j], float64(v))
		}
		seconds := i * int(report.SampleInterval.Seconds())
		labels = append(labels, fmt.Sprintf("-%d:%02d", seconds/60, seconds%60))
	}
	labels[len(labels)-1] = "now"
	opt := charts.NewLineChartOptionWithData(series)
	opt.Theme = charts.GetDefaultTheme().WithSeriesColors([]charts.Color{
		charts.ColorFromHex("#d97706"), charts.ColorFromHex("#2563eb"), charts.ColorFromHex("#059669"),
		charts.ColorFromHex("#0f172a"),
	})
	opt.Symbol = charts.Symbol{Shape: charts.SymbolNone}
	opt.Legend.SeriesNames = []string{"From origin", "From peers", "From local cache", "Read by jobs"}
	opt.XAxis.Labels = labels
	opt.XAxis.LabelCount = 6
	opt.XAxis.BoundaryGap = new(false)
	axis := &opt.YAxis[0]
	axis.Min = new(0.0)
	axis.LabelCount = 5
	axis.Max = new(axisMax(slices.Max(slices.Concat(series...))))
	axis.ValueFormatter = func(v float64) string { return formatBytes(int64(v)) + "/s" }
	p := charts.NewPainter(charts.PainterOptions{OutputFormat: charts.ChartOutputSVG, Width: 1400, Height: 230})
	var svg []byte
	err := p.LineChart(opt)
	if err == nil {
		svg, err = p.Bytes()
	}
	if err != nil {
		return template.HTML(template.HTMLEscapeString("Cannot draw the chart: " + err.Error()))
	}
	return template.HTML(svg)
}

// axisMax rounds peak up to a power of two, so that the labels are round in binary units.
func axisMax(peak float64) float64 {
	limit := float64(1 << 20)
	for limit < peak {
		limit *= 2
	}
	return limit
}

func formatBytes(n int64) string { return humanize.IBytes(uint64(max(0, n))) }
