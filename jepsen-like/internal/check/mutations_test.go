package check_test

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

var (
	historyPath = flag.String(
		"history",
		"",
		"a history.jsonl that passes, to mutate instead of those in testdata; unused exceptions are not reported",
	)
	placesPerMutation = flag.Int("each", 1, "how many places of a history to try each mutation at")
	mutationFilter    = flag.String(
		"mutation",
		"",
		"run only the mutations whose names contain this, and log each verdict",
	)
)

// This test looks for blind spots of the checkers. It corrupts one field or line of a valid history at a time.
// Each such mutation must keep the run from passing, unless the list of exceptions says why it is harmless. The
// histories are 5 s simulations with 3 nodes, named by seed.
func TestHistoryMutationsAreCaught(t *testing.T) {
	paths, err := filepath.Glob(filepath.Join("testdata", "simulated-*.jsonl"))
	if *historyPath != "" {
		paths = []string{*historyPath}
	}
	if err != nil || len(paths) == 0 {
		t.Fatal("no history found:", err)
	}

	// passed has the mutations that no checker noticed: for each name, the places as "file:line".
	passed := map[string][]string{}
	for _, path := range paths {
		h := readHistoryFile(t, path)
		if v := h.verdict(t, nil); v.Status() != check.Pass {
			t.Fatalf("%s without mutations: want PASS, got\n%s", path, v.Summary())
		}
		h.tryMutations(t, passed)
	}
	unexplained := 0
	for _, name := range slices.Sorted(maps.Keys(passed)) {
		if !slices.ContainsFunc(exceptions, func(e exception) bool { return e.covers(name) }) {
			unexplained++
			t.Errorf("mutation %s passes at %s, want it caught", name, strings.Join(passed[name], ", "))
		}
	}
	t.Logf("%d kinds of mutations can pass, %d without an exception", len(passed), unexplained)
	if *historyPath != "" || *mutationFilter != "" || testing.Short() {
		return
	}
	// All mutations were tried on the standard histories, so each exception must have been needed.
	for _, e := range exceptions {
		if !slices.ContainsFunc(slices.Collect(maps.Keys(passed)), e.covers) {
			t.Errorf("exception %q is unused: its mutations were all caught", e.mutations)
		}
	}
}

// tryMutations checks mutated copies of the history, and adds to passed the mutations that no checker notices. A kind
// of mutation, such as "op renew/ok: epoch one more", applies to many lines, of which it tries a sample.
func (h *historyFile) tryMutations(t *testing.T, passed map[string][]string) {
	var mu sync.Mutex
	var all sync.WaitGroup
	mutations := h.mutations()
	tried := 0
	matched := 0
	slots := make(chan struct{}, runtime.GOMAXPROCS(0))
	for _, name := range slices.Sorted(maps.Keys(mutations)) {
		if !strings.Contains(name, *mutationFilter) {
			continue
		}
		matched++
		// A short test tries only every 150th kind.
		inSample := matched%testsize.Pick(1, 150) == 0
		if !inSample && *mutationFilter == "" {
			continue
		}
		for _, m := range spread(mutations[name], *placesPerMutation) {
			slots <- struct{}{}
			tried++
			all.Go(func() {
				defer func() { <-slots }()
				if v := h.verdict(t, &m); v.Status() == check.Pass {
					mu.Lock()
					defer mu.Unlock()
					passed[name] = append(passed[name], fmt.Sprintf("%s:%d", filepath.Base(h.path), m.line+1))
				}
			})
		}
	}
	all.Wait()
	t.Logf("%s: %d mutations of %d kinds tried", h.path, tried, len(mutations))
}

// spread returns n evenly spaced elements of all.
func spread(all []historyMutation, n int) []historyMutation {
	if len(all) <= n {
		return all
	}
	var sample []historyMutation
	for i := range n {
		sample = append(sample, all[(2*i+1)*len(all)/(2*n)]) // the middle of the ith of n equal parts
	}
	return sample
}

// historyFile has each line of a history in three forms.
type historyFile struct {
	path    string
	raw     [][]byte         // as text
	lines   []map[string]any // as generic JSON, from which the mutations are derived
	read    []history.Run    // parsed, so that only a mutated line has to be parsed again
	options check.Options
}

func readHistoryFile(t *testing.T, path string) *historyFile {
	data, err := os.ReadFile(path)
	require.NoError(t, err)
	h := &historyFile{path: path, options: check.Options{Rate: 0.01, Recovery: 30 * time.Second}}
	for raw := range bytes.Lines(data) {
		parsed, err := history.Read(bytes.NewReader(raw))
		require.NoError(t, err)
		h.raw = append(h.raw, raw)
		h.lines = append(h.lines, decodeLine(raw))
		h.read = append(h.read, parsed)
	}
	return h
}

func decodeLine(raw []byte) map[string]any {
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.UseNumber()
	var l map[string]any
	if err := decoder.Decode(&l); err != nil {
		panic(err) // history.Read already parsed this line
	}
	return l
}

// historyMutation changes one line of a history.
type historyMutation struct {
	line   int
	what   string // describes the change
	mutate func(map[string]any)
	// times is the number of copies of the line: 0 removes it.
	times int
}

// verdict checks the history with an optional mutation. A parse error counts as a failure.
func (h *historyFile) verdict(t *testing.T, m *historyMutation) check.Verdict {
	var run history.Run
	for i, parsed := range h.read {
		if m == nil || i != m.line {
			mergeInto(&run, parsed)
			continue
		}
		for range m.times {
			parsed, err := history.Read(bytes.NewReader(m.applyTo(h.raw[i])))
			if err != nil {
				return check.Verdict{Checks: []check.Check{{Name: "read", Status: check.Fail}}}
			}
			mergeInto(&run, parsed)
		}
	}
	v := runChecks(run, h.options)
	if m != nil && *mutationFilter != "" {
		t.Logf("line %d, %s:\n%s", m.line+1, m.what, v.Summary())
	}
	return v
}

// mergeInto merges a parsed line into run, as [history.Read] does.
func mergeInto(run *history.Run, parsed history.Run) {
	run.Ops = append(run.Ops, parsed.Ops...)
	run.LocalViews = append(run.LocalViews, parsed.LocalViews...)
	run.Writes = append(run.Writes, parsed.Writes...)
	run.Faults = append(run.Faults, parsed.Faults...)
	run.Events = append(run.Events, parsed.Events...)
	run.Digests = append(run.Digests, parsed.Digests...)
	run.Recoveries = append(run.Recoveries, parsed.Recoveries...)
	run.Watched = append(run.Watched, parsed.Watched...)
	if parsed.Stored != nil {
		run.Stored = parsed.Stored
	}
	if parsed.Records != nil {
		run.Records = parsed.Records
	}
	if parsed.Info.Name != "" {
		run.Info = parsed.Info
	}
}

func (m *historyMutation) applyTo(raw []byte) []byte {
	if m.mutate == nil {
		return raw
	}
	changed := decodeLine(raw)
	m.mutate(changed)
	data, err := json.Marshal(changed)
	if err != nil {
		panic(err) // it was decoded from JSON
	}
	return append(data, '\n')
}

// exception is a [path.Match] pattern of mutations that can yield a valid history, with the reason.
type exception struct{ mutations, why string }

func (e exception) covers(name string) bool {
	ok, err := path.Match(e.mutations, name)
	return ok && err == nil
}

// Reasons that several exceptions share.
const (
	informational   = "the field is informational"
	faultContext    = "the guarantees hold regardless of faults"
	anyCaller       = "correctness does not depend on the client or node"
	wider           = "a wider interval still contains the linearization point"
	weaker          = "the claim is weaker"
	indeterminate   = "an operation without a response may take effect at any time, or never"
	rejected        = "the changed request would get the same rejection"
	expired         = "a free key has no remaining time at any later instant"
	noRecord        = "both return an empty record for a missing key"
	late            = "a holder's last renewal, release or forget may follow the last watch event"
	withinTolerance = "the change is within the tolerance of event order and clock drift"
)

// exceptions lists the mutations that may pass. A mutation's name has the form "LINE VARIANT: FIELD CHANGE":
//
//	op get/ok: kind get-stale     changes the kind of a successful get to get-stale
//	op renew/ok: epoch one more   adds 1 to the epoch of a successful renewal
//	local_view: removed           deletes a line that says when a holder considered its lease valid
//
// A * does not match a slash, so variants such as "get/ok" need */*.
var exceptions = []exception{
	{"info: *", informational},
	{"fault: *", faultContext},
	{"event: *", faultContext},
	{"stored *: wall *", informational},
	{"records: lease_until 3ms *", late},
	{"records: forgotten_at_epoch one more", late},
	{"stored *: removed", "an unacknowledged last entry may commit after the history is read"},
	{"op */*: error *", informational},
	{"op */*: node swapped", anyCaller},
	{"op */*: client *", anyCaller},
	{"watched *: node swapped", anyCaller},
	{"watched */*: node swapped", anyCaller},

	{"op */*: call 40ms earlier", wider},
	{"op */*: return 40ms later", wider},
	{"op */*: return 6s later", wider},
	{"op */*: call 40ms later", withinTolerance},
	{"op */*: return 40ms earlier", withinTolerance},
	{"op get/ok: kind get-stale", weaker},
	{"op get-stale/ok: now 6s later", expired},
	{"op get*/ok: now 3ms *", expired},
	{"op retire*/ok: now 3ms *", withinTolerance},
	{"op retire*/ok: kind get*", noRecord},
	{"op retire*/ok: kind retire*", "without a floor the two do the same"},
	{"op acquire/ok: request_id *", "the request was not retried"},
	{"op */*: attempts *", "an attempt without a response may or may not take effect"},
	{"op */unknown: *", indeterminate},
	{"op */unavailable: *", "the operation had no effect"},

	{"op */rejected: owner *", rejected},
	{"op */rejected: epoch *", rejected},
	{"op */rejected: ttl *", rejected},
	{"op */rejected: request_id *", rejected},
	{"op */rejected: kind *", rejected},
	{"op */rejected: remaining 3ms *", withinTolerance},

	{"local_view: removed", weaker},
	{"local_view: epoch one less", "after an immediate eviction, a local view may last until the original expiry"},
	{"local_view: repeated", "local views are idempotent"},
	{"local_view: from 40ms *", withinTolerance},
	{"local_view: until 40ms *", withinTolerance},
	{"digest: *", "no other node may have reported that index"},
	{"recovery: removed", "an interrupted run may omit recoveries in its last phase"},
	{"recovery: served * later", weaker},
	{"watched reached: index one less", "not every entry produces an event"},
	{"watched reached: index one more", "not every entry produces an event"},
	{"watched reset: index one less", "not every entry produces an event"},
	{"watched *: when *", withinTolerance},
	{"watched */*: when *", withinTolerance},
	{"write *: at *", withinTolerance},
}
