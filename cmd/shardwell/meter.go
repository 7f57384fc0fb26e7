package main

import (
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"time"

	"github.com/vbauerster/mpb/v8"
	"github.com/vbauerster/mpb/v8/decor"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/printable"
)

// progressInterval is the time between progress lines when the output is not a terminal.
const progressInterval = 5 * time.Second

// A meter shows progress in bytes, as a bar on a terminal and as lines otherwise. It is not safe
// for concurrent use.
type meter struct {
	out         io.Writer
	what        string // label, such as "migrated"
	bars        *mpb.Progress
	bar         *mpb.Bar
	began, next time.Time
	note        atomic.Value // a string that follows the figures; the bar reads it concurrently
	parts       map[string]*meter
}

func newMeter(out io.Writer, what string) *meter {
	m := &meter{out: out, what: what, began: time.Now(), next: time.Now().Add(progressInterval)}
	m.parts = make(map[string]*meter)
	if f, ok := fileOf(out); ok && canDrawBars(f) {
		m.bars = mpb.New(mpb.WithOutput(f), mpb.WithWidth(48))
	}
	return m
}

// fileOf returns the file that a stream writes to. Text that goes directly to it is not escaped.
func fileOf(w io.Writer) (*os.File, bool) {
	if escaping, ok := w.(*printable.Writer); ok {
		w = escaping.Unwrap()
	}
	f, ok := w.(*os.File)
	return f, ok
}

// canDrawBars reports whether f is a terminal with a known size, which some containers lack.
func canDrawBars(f *os.File) bool {
	size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ)
	return err == nil && size.Row > 0 && size.Col > 0
}

// part returns the meter with the given label that is shown below m and stops with it.
func (m *meter) part(what string) *meter {
	if m.parts[what] == nil {
		m.parts[what] = &meter{out: m.out, what: what, bars: m.bars, began: m.began}
		m.parts[what].next = m.began.Add(progressInterval)
	}
	return m.parts[what]
}

func (m *meter) noteText() string {
	text, _ := m.note.Load().(string)
	return text
}

func (m *meter) draw(done, total int64) {
	if m.bar == nil {
		m.bar = m.bars.AddBar(
			0,
			mpb.PrependDecorators(decor.Name(m.what, decor.WCSyncSpaceR),
				decor.CountersKibiByte("% .1f / % .1f", decor.WCSyncSpace)),
			mpb.AppendDecorators(decor.NewPercentage("%d", decor.WCSyncSpace),
				decor.AverageSpeed(decor.SizeB1024(0), "% .1f", decor.WCSyncSpace),
				decor.AverageETA(decor.ET_STYLE_GO, decor.WCSyncSpace),
				decor.Any(func(decor.Statistics) string { return m.noteText() })),
		)
	}
	m.bar.SetTotal(total, false)
	m.bar.SetCurrent(done)
}

// set updates the progress.
func (m *meter) set(done, total int64) {
	now := time.Now()
	switch {
	case total <= 0: // unknown or empty
	case m.bars != nil:
		m.draw(done, total)
	case now.After(m.next):
		m.next = now.Add(progressInterval)
		rate := float64(done) / now.Sub(m.began).Seconds()
		estimate := ""
		if done > 0 {
			left := time.Duration(float64(max(0, total-done)) / max(1, rate) * float64(time.Second))
			estimate = fmt.Sprintf(", %s/s, %v left", size(int64(rate)), left.Round(time.Second))
		}
		fmt.Fprintf(m.out, "%s of %s %s%s%s\n", size(done), size(total), m.what, estimate, m.noteText())
	}
}

// stop finishes the bar. Call it before printing anything else.
func (m *meter) stop() {
	for _, part := range m.parts {
		if part.bar != nil {
			part.bar.Abort(false)
		}
	}
	if m.bar != nil {
		m.bar.Abort(false)
	}
	if m.bars != nil {
		m.bars.Wait()
	}
}
