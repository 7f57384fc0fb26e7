package prefetch

// RemovedRule names the rule that is disabled in the instrumented build of TestRuleGains.
var RemovedRule string

// PipelineStage returns the reads of a rank that loads the first eight layers of a model with 32 layers.
func PipelineStage() Trace {
	f, tensors := model(7 * mib)
	tr := Trace{Size: f.size, Head: f.head}
	for _, s := range tensors[:24] {
		tr.Reads = append(tr.Reads, [2]int64{s.off, s.n})
	}
	return tr
}
