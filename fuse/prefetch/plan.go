package prefetch

import "slices"

// Limits of a [Plan].
const (
	MaxPlanNames = 1 << 17
	MaxPlanBytes = 16 << 20 // total length of the names
)

// A Plan is an ordered list of files to be read, and the progress through it. Several processes may
// share one if they open files in roughly that order. The zero value is empty. A Plan is not safe
// for concurrent use.
type Plan struct {
	names   []string
	bytes   int
	opened  []bool
	places  map[string][]int // indexes of each name, ascending
	at      int              // index of the first unopened name
	reached int              // index after the last opened name
	late    map[int]bool     // indexes whose next open belongs to the previous epoch
}

// Add appends names. If they exceed the limits, it adds none and returns false.
func (p *Plan) Add(names ...string) bool {
	bytes := p.bytes
	for _, n := range names {
		bytes += len(n)
	}
	if len(p.names)+len(names) > MaxPlanNames || bytes > MaxPlanBytes {
		return false
	}
	if p.places == nil {
		p.places = make(map[string][]int)
	}
	for _, n := range names {
		p.places[n] = append(p.places[n], len(p.names))
		p.names = append(p.names, n)
	}
	p.opened = append(p.opened, make([]bool, len(names))...)
	p.bytes = bytes
	return true
}

// nameOverhead estimates the bookkeeping bytes per name.
const nameOverhead = 128

// MemoryBytes returns the approximate memory use of the plan.
func (p *Plan) MemoryBytes() int { return p.bytes + nameOverhead*len(p.names) }

// Len returns how many names there are, and how many of them were opened.
func (p *Plan) Len() (names, opened int) {
	opened = p.at
	for _, o := range p.opened[p.at:] {
		if o {
			opened++
		}
	}
	return len(p.names), opened
}

// Contains reports whether name is in the plan.
func (p *Plan) Contains(name string) bool { return len(p.places[name]) > 0 }

// Opened records an open and reports whether name is in the plan. Repeated names are consumed one
// at a time. Reopening an early name when the plan is nearly finished starts a new epoch.
func (p *Plan) Opened(name string) bool {
	places := p.places[name]
	if len(places) == 0 {
		return false
	}
	i := slices.IndexFunc(places, func(i int) bool { return !p.opened[i] })
	if i < 0 && p.over(places[0]) {
		p.restart()
		i = 0
	}
	if i >= 0 {
		if at := places[i]; p.late[at] {
			delete(p.late, at)
		} else {
			p.opened[at] = true
			p.reached = max(p.reached, at+1)
		}
	}
	p.advance()
	return true
}

// over reports whether reopening the name at place starts a new epoch.
func (p *Plan) over(place int) bool {
	n := len(p.names)
	if p.at == n {
		return true
	}
	missing, last := 0, 0
	for i, opened := range p.opened {
		if opened {
			last = i
		} else {
			missing++
		}
	}
	return missing <= max(1, n/leftPart) && last-place >= n/2
}

// leftPart allows a new epoch while 1/8 of the plan is unopened.
const leftPart = 8

// restart begins another epoch.
func (p *Plan) restart() {
	p.late = make(map[int]bool)
	for i := p.at; i < len(p.opened); i++ {
		if !p.opened[i] {
			p.late[i] = true
		}
	}
	clear(p.opened)
	p.at = 0
	p.reached = 0
}

// advance moves at past opened names.
func (p *Plan) advance() {
	for p.at < len(p.names) && p.opened[p.at] {
		p.at++
	}
}

// Next returns up to count distinct unopened names, in order.
func (p *Plan) Next(count int) (next []string) {
	seen := make(map[string]bool)
	// Assume that names far behind the last open were skipped.
	from := max(p.at, p.reached-2*count)
	for i := from; i < len(p.names) && len(next) < count; i++ {
		if !p.opened[i] && !seen[p.names[i]] {
			seen[p.names[i]] = true
			next = append(next, p.names[i])
		}
	}
	return next
}

const (
	// maxStride limits the step between a process's shard numbers, which is ranks times workers.
	maxStride = 1 << 16
	// A multiple of roundStride is taken for the interval between checkpoints, which people choose in round
	// decimal numbers. Ranks times workers is rarely one.
	roundStride = 50
)

// A Sequence detects a constant numeric stride in the names that one process opens. The zero value
// is ready to use. A Sequence is not safe for concurrent use.
type Sequence struct {
	last   string
	group  int // which run of digits differed last
	stride int64
	times  int // consecutive opens with this stride
}

// Opened records an open. If the last three names have a constant stride, it returns the next count
// names, or as many as the stride has lasted if that is more, up to most. Checkpoints form no sequence.
func (s *Sequence) Opened(name string, count, most int) (next []string) {
	count = max(count, min(most, s.times))
	if name == s.last {
		return s.next(count)
	}
	group, stride, ok := difference(s.last, name)
	switch {
	case !ok || stride%roundStride == 0 || stride > maxStride || stride < -maxStride || otherCheckpoint(s.last, name):
		s.times = 0
	case group == s.group && stride == s.stride && s.times > 0:
		s.times++
	default:
		s.group = group
		s.stride = stride
		s.times = 1
	}
	s.last = name
	return s.next(count)
}

func (s *Sequence) next(count int) (next []string) {
	if s.times < 2 {
		return nil
	}
	for i := range count {
		name, ok := advance(s.last, s.group, s.stride*int64(i+1))
		if !ok {
			break
		}
		next = append(next, name)
	}
	return next
}

// maxDigits is the longest number that fits an int64.
const maxDigits = 18

// digits returns the bounds of the first run of digits in name[at:].
func digits(name string, at int) (begin, end int, ok bool) {
	for begin = at; begin < len(name) && !isDigit(name[begin]); begin++ {
	}
	for end = begin; end < len(name) && isDigit(name[end]); end++ {
	}
	return begin, end, end > begin
}

func isDigit(c byte) bool { return c >= '0' && c <= '9' }

// difference returns the index of the only number that differs between a and b, and the difference.
// It fails if anything else differs, including zero padding.
func difference(a, b string) (group int, by int64, ok bool) {
	group = -1
	for i, ai, bi := 0, 0, 0; ; i++ {
		aBegin, aEnd, aOK := digits(a, ai)
		bBegin, bEnd, bOK := digits(b, bi)
		if a[ai:aBegin] != b[bi:bBegin] {
			return 0, 0, false
		}
		if !aOK || !bOK {
			return group, by, aOK == bOK && group >= 0
		}
		if x, y := a[aBegin:aEnd], b[bBegin:bEnd]; x != y {
			padded := x[0] == '0' || y[0] == '0'
			if group >= 0 || len(x) > maxDigits || len(y) > maxDigits || padded && len(x) != len(y) {
				return 0, 0, false
			}
			group = i
			by = number(y) - number(x)
		}
		ai, bi = aEnd, bEnd
	}
}

func number(s string) (n int64) {
	for _, c := range []byte(s) {
		n = 10*n + int64(c-'0')
	}
	return n
}

// advance adds by to the group'th number in name, preserving zero padding.
func advance(name string, group int, by int64) (string, bool) {
	begin, end := 0, 0
	for i := 0; i <= group; i++ {
		var ok bool
		begin, end, ok = digits(name, end)
		if !ok {
			return "", false
		}
	}
	n := number(name[begin:end]) + by
	if n < 0 {
		return "", false
	}
	var buf [maxDigits + 2]byte
	at := len(buf)
	for width := end - begin; n > 0 || len(buf)-at < width || at == len(buf); n /= 10 {
		if at == 0 {
			return "", false
		}
		at--
		buf[at] = byte('0' + n%10)
	}
	if name[begin] == '0' && len(buf)-at > end-begin {
		return "", false // overflows the padded width
	}
	if name[begin] != '0' && n == 0 { // not padded
		for at < len(buf)-1 && buf[at] == '0' {
			at++
		}
	}
	return name[:begin] + string(buf[at:]) + name[end:], true
}
