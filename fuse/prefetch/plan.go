package prefetch

import (
	"fmt"
	"slices"
	"strconv"
)

// Limits of a [Plan].
const (
	MaxPlanNames = 1 << 17
	MaxPlanBytes = 16 << 20 // total length of the names
)

// A Plan is an ordered list of files to be read. It also tracks which of them have been opened. Several processes may
// share a Plan if they open files in roughly its order, or in batches of consecutive names. The zero value is empty. A
// Plan is not safe for concurrent use.
type Plan struct {
	names   []string
	bytes   int
	opened  []bool
	places  map[string][]int // indexes of each name, ascending
	at      int              // index of the first unopened name
	reached int              // index after the last opened name
	late    map[int]bool     // indexes whose next open belongs to the previous epoch
	runs    runs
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

// Opened records an open and reports whether name is in the plan. If the plan lists name several times, each call marks
// one occurrence as opened. Reopening a name from the start of a nearly finished plan starts a new epoch.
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
			p.runs.opened(at)
		}
	}
	for p.at < len(p.names) && p.opened[p.at] {
		p.at++
	}
	return true
}

// over reports whether reopening the name at place starts a new epoch.
func (p *Plan) over(place int) bool {
	n := len(p.names)
	_, opened := p.Len()
	return p.at == n || (n-opened <= max(1, n/leftPart) && p.reached-place > n/2)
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
	p.runs = runs{}
}

// Next returns up to count distinct unopened names. It takes them in turn from the front of the plan, and from each
// place where a reader is working through consecutive names.
func (p *Plan) Next(count int) (next []string) {
	seen := make(map[string]bool)
	add := func(i int) {
		if !seen[p.names[i]] && len(next) < count {
			seen[p.names[i]] = true
			next = append(next, p.names[i])
		}
	}
	// Assume that other names far behind the last open were skipped.
	front := max(p.at, p.reached-2*count)
	places := p.runs.positions()
	for len(next) < count && (front < len(p.names) || len(places) > 0) {
		for front < len(p.names) && (p.opened[front] || seen[p.names[front]]) {
			front++
		}
		if front < len(p.names) {
			add(front)
		}
		places = slices.DeleteFunc(places, func(i int) bool { return i == len(p.names) || p.opened[i] })
		for k, i := range places {
			add(i)
			places[k]++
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

// Opened records that name was opened, and returns the names that are predicted to follow. It makes a prediction only
// if the numbers in the last three names have a constant stride. It returns count names at first, and more the longer
// the stride holds. The argument most limits that growth. Opened never predicts the names of checkpoints.
func (s *Sequence) Opened(name string, count, most int) (next []string) {
	count = max(count, min(most, s.times))
	if name == s.last {
		return s.next(count)
	}
	group, stride, ok := difference(s.last, name)
	tooFar := stride > maxStride || stride < -maxStride
	switch {
	case !ok || stride%roundStride == 0 || tooFar || otherCheckpoint(s.last, name):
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
	for begin, end, more := digits(a, 0); more && begin <= len(b); begin, end, more = digits(a, end) {
		bBegin, bEnd, _ := digits(b, begin)
		if a[begin:end] != b[bBegin:bEnd] {
			by = number(b[bBegin:bEnd]) - number(a[begin:end])
			forward, _ := advance(a, group, by)
			backward, _ := advance(b, group, -by)
			return group, by, (b != "" && forward == b) || backward == a
		}
		group++
	}
	return 0, 0, false
}

func number(s string) int64 {
	n, _ := strconv.ParseInt(s, 10, 64) // advance rejects a number that is too long
	return n
}

// advance adds by to the group'th number in name, preserving zero padding.
func advance(name string, group int, by int64) (string, bool) {
	begin, end := 0, 0
	for range group + 1 {
		begin, end, _ = digits(name, end)
	}
	n := number(name[begin:end]) + by
	if begin == end || end-begin > maxDigits || n < 0 {
		return "", false
	}
	width := 0
	if name[begin] == '0' {
		width = end - begin
	}
	return fmt.Sprintf("%s%0*d%s", name[:begin], width, n, name[end:]), true
}
