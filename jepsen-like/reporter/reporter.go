package reporter

import (
	"fmt"
	"io"
	"strconv"
	"sync"
	"time"
)

// Grant identifies one acquisition of a key.
type Grant struct {
	Key   string
	Epoch uint64
}

// Span is an interval on the clock of [Now].
type Span struct{ From, Until time.Duration }

// Write is one attempt to write to a fenced resource.
type Write struct {
	// Seq is the attempt's position, starting at 1, among all attempts on Key, in the order in
	// which the resource decided them. If the resource has no sequence numbers, leave Seq 0
	// and read At atomically with the decision.
	Seq int
	// Holder names the writer in the log of a [FileResource]. It is optional.
	Holder string
	// Key is the key whose lease protects the resource.
	Key string
	// Token is the fencing token: the epoch of the writer's lease.
	Token uint64
	// At is the time of the decision, from [Now].
	At time.Duration
	// Accepted is false if the resource rejected the token.
	Accepted bool
}

func (w Write) decision() string {
	if w.Accepted {
		return "accepted"
	}
	return "rejected"
}

// Reporter writes the line protocol. It is safe for concurrent use.
type Reporter struct {
	mu  sync.Mutex
	out io.Writer
	err error
}

// New returns a Reporter that writes to out, normally [os.Stdout].
// Output is not buffered: each line is one call to out.Write.
func New(out io.Writer) *Reporter { return &Reporter{out: out} }

// Held reports that the workload considers the lease valid throughout span. The span may end
// in the future; a later call to Released or Fenced cuts it short.
func (r *Reporter) Held(g Grant, span Span) {
	r.line("held %d %d %d %s", g.Epoch, span.From, span.Until, g.Key)
}

// Released reports when the workload stopped using the lease. Call it after the last write has
// finished, and before releasing.
func (r *Reporter) Released(g Grant, at time.Duration) {
	r.line("released %d %d %s", g.Epoch, at, g.Key)
}

// Fenced reports when the workload stopped using a lease that it lost.
func (r *Reporter) Fenced(g Grant, at time.Duration) { r.line("fenced %d %d %s", g.Epoch, at, g.Key) }

// Wrote reports a write that the resource accepted or rejected.
func (r *Reporter) Wrote(w Write) {
	seq := "-"
	if w.Seq != 0 {
		seq = strconv.Itoa(w.Seq)
	}
	r.line("wrote %d %s %d %s %s", w.Token, seq, w.At, w.decision(), w.Key)
}

// Err returns the first output error, if any.
func (r *Reporter) Err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.err
}

func (r *Reporter) line(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, err := fmt.Fprintf(r.out, format+"\n", args...)
	if r.err == nil {
		r.err = err
	}
}
