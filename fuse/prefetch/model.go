package prefetch

// minLayoutFile is the size below which a model takes too few requests to be worth parsing.
const minLayoutFile = 16 << 20

// A modelPolicy serves a reader of weights or of a checkpoint. It wants its data at full speed, but a rank may
// need only some tensors, or slices of them.
type modelPolicy struct{}

func (modelPolicy) lookahead(p position) lookahead {
	return p.clipUnlessOwned(p.paced(p.guessByStart()))
}

// payment leaves a broadcast to its lookahead. It takes a few requests to find out whether a stream is one.
func (modelPolicy) payment(r *reading) payment {
	alone := !r.broadcast && (r.total > 2*stepBytes || r.mostlyRead())
	if r.seeked || alone && r.meter.Starved() {
		return paysNow
	}
	return paysNothing
}

func (modelPolicy) needsLayout(r *reading) bool {
	return r.kind == kindSafetensors && r.size >= minLayoutFile && r.isSelective()
}

// modelSigns are what is known about a file of weights before its first read.
type modelSigns struct {
	configured bool  // the model's configuration was just read, as from_pretrained does
	carried    int64 // see seriesHistory
	owned      bool  // by this node
}

// showFullLoad reports whether this node is about to read all of a file of size bytes.
//
// A rank that needs only slices reads the configuration too, so one sign suffices only on the owner. After two
// whole files, a wrong guess adds at most half to what this node receives.
func (s modelSigns) showFullLoad(size int64) bool {
	if s.owned {
		return s.configured || s.carried > 0
	}
	return s.configured && s.carried > 0 || s.carried >= 2*size
}
