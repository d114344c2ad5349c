package history

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"

	"github.com/leasenode/leasenode/lease"
)

// Recorder records a run in memory and as JSON lines for [Read]. It is safe for concurrent use, and
// writes each entry before the method returns. Create one with [NewRecorder].
type Recorder struct {
	mu     sync.Mutex
	run    Run
	lastID int
	out    io.Writer
	err    error // first write error
}

// NewRecorder returns a Recorder of an empty run that writes each record to out as
// one line of JSON, in one call of Write. A nil out keeps the run in memory only.
func NewRecorder(out io.Writer) *Recorder {
	if out == nil {
		out = io.Discard
	}
	return &Recorder{out: out}
}

// jsonLine is one line of the file. Exactly one field is set. Stored and Records replace
// what was there before, all others add to it.
type jsonLine struct {
	Info      *Info        `json:"info,omitempty"`
	Op        *Op          `json:"op,omitempty"`
	LocalView *LocalView   `json:"local_view,omitempty"`
	Write     *Write       `json:"write,omitempty"`
	Fault     *Fault       `json:"fault,omitempty"`
	Event     *NodeEvent   `json:"event,omitempty"`
	Stored    []entryJSON  `json:"stored,omitzero"`
	Records   []recordJSON `json:"records,omitzero"`
	Digest    *Digest      `json:"digest,omitempty"`
	Recovery  *Recovery    `json:"recovery,omitempty"`
	Watched   *Watched     `json:"watched,omitempty"`
	Request   *Request     `json:"request,omitempty"`
}

// add records l. The in-memory run includes it even if the write fails.
func (r *Recorder) add(l jsonLine) {
	data, err := json.Marshal(l)
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		err = r.run.addLine(l)
	}
	if err == nil {
		_, err = r.out.Write(append(data, '\n'))
	}
	if err != nil && r.err == nil {
		r.err = fmt.Errorf("history: writing a record: %w", err)
	}
}

// addLine stores the one field that is set in l. The Recorder and [Read] both use it, so they build the same
// run.
func (run *Run) addLine(l jsonLine) error {
	switch {
	case l.Info != nil:
		run.Info = *l.Info
	case l.Op != nil:
		run.Ops = append(run.Ops, *l.Op)
	case l.LocalView != nil:
		run.LocalViews = append(run.LocalViews, *l.LocalView)
	case l.Write != nil:
		run.Writes = append(run.Writes, *l.Write)
	case l.Fault != nil:
		run.Faults = append(run.Faults, *l.Fault)
	case l.Event != nil:
		run.Events = append(run.Events, *l.Event)
	case l.Stored != nil:
		stored, err := entriesFromJSON(l.Stored)
		run.Stored = stored
		return err
	case l.Records != nil:
		run.Records = recordsFromJSON(l.Records)
	case l.Digest != nil:
		run.Digests = append(run.Digests, *l.Digest)
	case l.Recovery != nil:
		run.Recoveries = append(run.Recoveries, *l.Recovery)
	case l.Watched != nil:
		run.Watched = append(run.Watched, *l.Watched)
	case l.Request != nil:
		run.Requests = append(run.Requests, *l.Request)
	default:
		return fmt.Errorf("line has no known field")
	}
	return nil
}

// SetInfo replaces the run's metadata.
func (r *Recorder) SetInfo(info Info) { r.add(jsonLine{Info: &info}) }

// NextID returns the next operation ID, starting at 1.
func (r *Recorder) NextID() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lastID++
	return r.lastID
}

// AddOp adds a completed or abandoned operation.
func (r *Recorder) AddOp(op Op) { r.add(jsonLine{Op: &op}) }

// AddLocalView adds a local view of a holder.
func (r *Recorder) AddLocalView(view LocalView) { r.add(jsonLine{LocalView: &view}) }

// AddWrite adds an attempt to write to the resource.
func (r *Recorder) AddWrite(w Write) { r.add(jsonLine{Write: &w}) }

// AddFault adds a fault, once it is over.
func (r *Recorder) AddFault(f Fault) { r.add(jsonLine{Fault: &f}) }

// AddEvent adds an event.
func (r *Recorder) AddEvent(e NodeEvent) { r.add(jsonLine{Event: &e}) }

// Events returns a copy of the events so far. It is much cheaper than [Recorder.Run].
func (r *Recorder) Events() []NodeEvent {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.run.Events)
}

// SetStored replaces the stored history.
func (r *Recorder) SetStored(entries []lease.HistoryEntry) {
	r.add(jsonLine{Stored: entriesToJSON(entries)})
}

// SetRecords replaces the final records.
func (r *Recorder) SetRecords(records []lease.Record) {
	r.add(jsonLine{Records: recordsToJSON(records)})
}

// AddDigests adds digests.
func (r *Recorder) AddDigests(digests ...Digest) {
	for _, d := range digests {
		r.add(jsonLine{Digest: &d})
	}
}

// AddRecovery adds a node's recovery after a phase.
func (r *Recorder) AddRecovery(recovery Recovery) { r.add(jsonLine{Recovery: &recovery}) }

// AddWatched adds a watch entry. Each watcher's entries must be added in order.
func (r *Recorder) AddWatched(w Watched) { r.add(jsonLine{Watched: &w}) }

// AddRequest adds a request to the user's service.
func (r *Recorder) AddRequest(request Request) { r.add(jsonLine{Request: &request}) }

// Run returns the run so far. Later additions do not change it.
func (r *Recorder) Run() Run {
	r.mu.Lock()
	defer r.mu.Unlock()
	run := r.run
	run.Info.Nodes = slices.Clone(run.Info.Nodes)
	run.Info.Options = maps.Clone(run.Info.Options)
	run.Ops = slices.Clone(run.Ops)
	run.LocalViews = slices.Clone(run.LocalViews)
	run.Writes = slices.Clone(run.Writes)
	run.Faults = slices.Clone(run.Faults)
	run.Events = slices.Clone(run.Events)
	run.Stored = slices.Clone(run.Stored)
	run.Records = slices.Clone(run.Records)
	run.Digests = slices.Clone(run.Digests)
	run.Recoveries = slices.Clone(run.Recoveries)
	run.Watched = slices.Clone(run.Watched)
	run.Requests = slices.Clone(run.Requests)
	return run
}

// Err returns the first write error. The in-memory run is complete regardless.
func (r *Recorder) Err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.err
}
