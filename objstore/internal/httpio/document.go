package httpio

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/budget"
)

// A document is a JSON or XML response that is decoded in memory. Its size alone does not bound that
// memory: the three bytes "{}," become a structure of hundreds. Its elements are therefore counted too.
const (
	// maxDocumentBytes fits 1,000 entries with escaped names of 1 KiB and 8 KiB of metadata.
	maxDocumentBytes = 16 << 20
	// maxDocumentElements is about ten times the elements in a full page of an Azure listing.
	maxDocumentElements = 256 << 10

	// The estimated memory for decoding a document, in bytes.
	costPerByte    = 6
	costPerElement = 256
	smallCost      = 64 << 10 // less than the buffers of a connection
	pageCost       = 6 << 20  // a typical page of 1,000 entries

	// memoryTimeout bounds the wait for memory. It leaves time for retries within the origin timeout.
	memoryTimeout = 10 * time.Second
)

// errNoMemory is transient.
var errNoMemory = fmt.Errorf("no memory for the response: %w", budget.ErrExhausted)

// A Meter says which budget and tenant are charged for the memory that [Transport.ReadDocument] uses. The zero value
// sets no limit.
type Meter struct {
	Budget *budget.Budget
	Tenant string
	// Trusted is set for the node's own endpoint. A typical listing page from this endpoint is not charged. The
	// endpoint is trusted not to stall, so the page's memory is soon released.
	Trusted bool
}

// WithMeter returns a transport that shares t's connections and charges the memory for decoding responses to m.
func (t *Transport) WithMeter(m Meter) *Transport {
	metered := *t
	metered.meter = m
	return &metered
}

// ReadDocument reads a JSON or XML body. As data arrives, it reserves the memory that decoding will need. On success,
// the caller must call release after decoding; extra calls are harmless.
//
// The error is [objstore.ErrInvalid] if the body exceeds 16 MiB or 262,144 elements, or needs more memory than the
// budget's largest reservation. If the budget only lacks free memory at the moment, the error is transient.
func (t *Transport) ReadDocument(ctx context.Context, body io.Reader) (data []byte, release func(), err error) {
	r := &documentReader{Meter: t.meter, ctx: ctx, body: body, covered: smallCost}
	if r.Trusted {
		r.covered = pageCost
	}
	data, err = io.ReadAll(r)
	if err != nil {
		r.memory.Close()
		return nil, nil, err
	}
	return data, sync.OnceFunc(r.memory.Close), nil
}

type documentReader struct {
	Meter
	ctx  context.Context
	body io.Reader

	size, elements int64 // read so far
	covered        int64 // the cost up to which no further memory is needed
	memory         *budget.Reservation
}

func (r *documentReader) Read(p []byte) (int, error) {
	n, err := r.body.Read(p)
	r.size += int64(n)
	r.elements += countElements(p[:n])
	if r.size > maxDocumentBytes || r.elements > maxDocumentElements {
		return 0, invalid("the response exceeds %d bytes or %d elements", maxDocumentBytes, maxDocumentElements)
	}
	if cost := r.size*costPerByte + r.elements*costPerElement; cost > r.covered {
		if err := r.reserve(cost); err != nil {
			return 0, err
		}
	}
	return n, err
}

// reserve obtains at least cost bytes. Only the first reservation waits, because readers that hold memory could
// wait for each other. It is large enough for most documents.
func (r *documentReader) reserve(cost int64) (err error) {
	largest := r.Budget.MaxReservation()
	if cost > largest {
		return invalid("the response needs more than %d bytes of memory: raise the node's --memory", largest)
	}
	if r.memory != nil {
		r.covered = cost
		if !r.memory.Resize(cost) {
			return errNoMemory
		}
		return nil
	}
	ctx, cancel := context.WithTimeout(r.ctx, memoryTimeout)
	defer cancel()
	r.covered = min(cost+pageCost, largest)
	r.memory, err = r.Budget.Reserve(ctx, r.Tenant, r.covered)
	if err != nil {
		return Transient(r.ctx, errNoMemory)
	}
	return nil
}

// countElements returns an upper bound of the JSON values, XML elements and XML attributes that begin in
// data. Control characters count too, because escaping them multiplies their size.
func countElements(data []byte) (n int64) {
	for _, c := range data {
		isControl := c < ' ' && c != '\t' && c != '\n'
		if c == '{' || c == '[' || c == ',' || c == '<' || c == '=' || isControl {
			n++
		}
	}
	return n - int64(bytes.Count(data, []byte("</")))
}
