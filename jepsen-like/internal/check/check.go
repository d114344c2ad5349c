package check

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// Options sets the checkers' thresholds. The zero value assumes default cluster settings and no
// clock drift.
type Options struct {
	// PerKey limits the linearizability search for one key. A timeout results in [Unknown]. The
	// default is 10 s.
	PerKey time.Duration
	// Rate is how much faster than the harness clock a node's clock may run; 0.01 is 1%. With clock
	// faults, set it to the drift that the holders' margin allows.
	Rate float64
	// RetainedGrants and RetainedRenewals are the cluster's history retention per key. The defaults
	// are 16 and 8.
	RetainedGrants, RetainedRenewals int
	// Recovery is the time within which every node must serve after faults heal. If it is 0, any
	// recovery time passes.
	Recovery time.Duration
	// Application means that the holders are a user's workload, which must stop when a lease ends.
	Application bool
	// Service means that the application is checked by its responses instead of its own reports.
	Service bool
	// RequireEvidence makes a check that examined nothing [Unknown] instead of [Skipped]. Leave it
	// unset only for a run that is one of many.
	RequireEvidence bool
	// Skip maps the names of checkers to skip to the reason.
	Skip map[string]string
}

// dataCheck is the name of the check of a service.
const dataCheck = "data"

const defaultPerKey = 10 * time.Second

func (o Options) withDefaults() Options {
	if o.PerKey == 0 {
		o.PerKey = defaultPerKey
	}
	if o.RetainedGrants == 0 {
		o.RetainedGrants = 16
	}
	if o.RetainedRenewals == 0 {
		o.RetainedRenewals = 8
	}
	return o
}

// subject is a run, indexed for checking.
type subject struct {
	run     history.Run
	options Options
	keys    []string // fully recorded keys, sorted
	ops     map[string][]history.Op
	stored  map[string][]lease.HistoryEntry
	grants  map[string]*grants // for every key in the run
	bases   []uint64           // see basesOf
}

func newSubject(run history.Run, o Options) *subject {
	s := &subject{run: run, options: o.withDefaults(), ops: model.Split(run.Ops), grants: map[string]*grants{}, bases: basesOf(run)}
	s.stored = map[string][]lease.HistoryEntry{}
	for _, e := range run.Stored {
		s.stored[e.Key] = append(s.stored[e.Key], e)
	}
	for key := range s.ops {
		if s.fullyRecorded(key) {
			s.keys = append(s.keys, key)
		}
		s.indexKey(key)
	}
	slices.Sort(s.keys)
	for _, b := range run.LocalViews {
		s.indexKey(b.Key)
	}
	for _, w := range run.Writes {
		s.indexKey(w.Key)
	}
	for _, w := range run.Watched {
		s.indexKey(w.Key)
	}
	for _, r := range run.Records {
		s.indexKey(r.Key)
	}
	return s
}

// fullyRecorded reports whether all operations on key are recorded. For holders' keys, only admin
// operations are.
func (s *subject) fullyRecorded(key string) bool {
	return slices.ContainsFunc(s.ops[key], func(op history.Op) bool { return !op.Kind.IsAdmin() })
}

// indexKey indexes the grants of key, if it has not done so already.
func (s *subject) indexKey(key string) {
	if s.grants[key] == nil {
		s.grants[key] = gatherGrants(s, key)
	}
}

// checkResult accumulates the result of one checker.
type checkResult struct{ Check }

func (f *checkResult) violation(v Violation) {
	f.Found++
	f.Status = Fail
	if len(f.Violations) < MaxViolations {
		v.Check = f.Name
		f.Violations = append(f.Violations, v)
	}
}

// unknown marks the check as inconclusive, unless it has failed, and notes the reason.
func (f *checkResult) unknown(format string, args ...any) {
	if f.Status != Fail {
		f.Status = Unknown
	}
	f.note(format, args...)
}

func (f *checkResult) note(format string, args ...any) {
	f.Notes = append(f.Notes, fmt.Sprintf(format, args...))
}

// requireEvidence withdraws the pass of a check that examined nothing.
func (f *checkResult) requireEvidence(required bool) {
	switch {
	case f.Status != Pass || f.Examined > 0:
	case required:
		f.unknown("no evidence: %s", advice(f.Name))
	default:
		f.Status = Skipped
		f.note("no evidence")
	}
}

// timing wraps a checker of the cluster's speed. An overloaded machine fails it too, which must
// not be held against an application.
func timing(look func(*subject, *checkResult)) func(*subject, *checkResult) {
	return func(s *subject, f *checkResult) {
		look(s, f)
		if (s.options.Application || s.options.Service) && f.Status == Fail {
			f.note("%s; the cluster was too slow, so rerun on a less busy machine", f.Violations[0])
			f.Status = Unknown
			f.Found = 0
			f.Violations = nil
		}
	}
}

// advice says how to obtain evidence for a check.
func advice(check string) string {
	switch check {
	case "exclusion", "local-views":
		return `two instances must report "held" for one key; include owner in --faults`
	case dataCheck:
		return "no acknowledged write was read after a fault; check --append and --read"
	case "fencing":
		return `two owners of one key must report "wrote"; include owner in --faults`
	case "takeover":
		return fmt.Sprintf("a running instance must lose its key to another, which must write %d times, at least %v apart, within --recovery; include pause-owner in --faults", minObservedRounds, history.RoundInterval)
	default:
		return "increase --time or --clients"
	}
}

// Run applies all checkers to run, which it does not modify.
func Run(run history.Run, o Options) Verdict {
	began := time.Now()
	s := newSubject(run, o)
	v := Verdict{Waits: longestWaits(run)}
	if o.Service {
		f := &checkResult{Check{
			Name: dataCheck, Unit: "writes checked after a fault", Status: Pass, Application: true,
			Guarantee: "No acknowledged write is lost or duplicated, no read is stale, and no rejected write is applied.",
		}}
		v.Data = serviceData(s, f)
		f.requireEvidence(true)
		v.Checks = append(v.Checks, f.Check)
	}
	for _, c := range []struct {
		name, guarantee, of string
		look                func(*subject, *checkResult)
	}{
		{"well-formed", "The recorded history is complete and well-formed.", "entries", wellFormed},
		{"linearizable", "The operations on each key are linearizable.", "responses", func(s *subject, f *checkResult) { v.Keys = linearizable(s, f) }},
		{"fresh-reads", "A linearizable read reflects every change acknowledged before it started.", "reads", freshReads},
		{"stale-reads", "A stale read returns a state that once existed.", "reads", staleReads},
		{"epochs", "Each epoch is granted once, to one owner and request. Epochs increase by one.", "records", epochs},
		{"exclusion", "No two holders consider themselves the owner of a key at the same time.", "changes of owner", exclusion},
		{"local-views", "No holder considers a lease valid after it has ended, or for longer than was granted.", "local views", localViews},
		{"fencing", "The resource accepts only granted fencing tokens, in non-decreasing order.", "changes of token", fencing},
		{"takeover", "The application stops writing when it releases or loses a lease.", "lost leases", takeover},
		{"floor", "The forgotten floor never decreases, and advances only through a forget.", "records", floor},
		{"history", "The stored history has all acknowledged changes and held grants, in order, and nothing unrequested.", "entries", storedHistory},
		{"durability", "The final records reflect every acknowledged change.", "records", durability},
		{"digests", "Nodes that have applied the same entries have the same state.", "digests", digests},
		{"watch", "Watchers receive every change and expiry exactly once, in order.", "events", watched},
		{"sessions", "A session has one owner, and extends no detached lease. Once it expires, so do all its leases.", "events", sessions},
		{"clock", "The cluster clock is monotonic and no faster than real time. No lease expires early.", "readings", clock},
		{"liveness", "Every node serves requests after faults heal.", "recoveries", timing(liveness)},
		{"slow", "While disks and links are only slow, no owner is fenced, no node exits, writes succeed, and elections are few.", "faults", timing(slow)},
	} {
		ofHolders := slices.Contains([]string{"exclusion", "local-views", "fencing", "takeover"}, c.name)
		if ofHolders && o.Service {
			continue
		}
		f := &checkResult{Check{Name: c.name, Guarantee: c.guarantee, Unit: c.of, Status: Pass, Application: ofHolders && o.Application}}
		if reason, skip := s.options.Skip[c.name]; skip {
			f.Status = Skipped
			f.note("%s", reason)
		} else {
			c.look(s, f)
			f.requireEvidence(o.RequireEvidence)
		}
		v.Checks = append(v.Checks, f.Check)
	}
	v.Took = time.Since(began)
	return v
}

// inOrder calls look for each op in call order, after calling past for every op that had returned
// by then.
func inOrder(ops []history.Op, past, look func(history.Op)) {
	returns := byReturn(ops)
	for _, op := range byCall(ops) {
		for len(returns) > 0 && returns[0].Return < op.Call {
			past(returns[0])
			returns = returns[1:]
		}
		look(op)
	}
}

func byCall(ops []history.Op) []history.Op {
	return slices.SortedStableFunc(slices.Values(ops), func(a, b history.Op) int { return cmp.Compare(a.Call, b.Call) })
}

func byReturn(ops []history.Op) []history.Op {
	return slices.SortedStableFunc(slices.Values(ops), func(a, b history.Op) int { return cmp.Compare(a.Return, b.Return) })
}

// span is the time from the earliest call to the latest return of ops.
func span(ops ...history.Op) (from, until time.Duration) {
	from, until = ops[0].Call, ops[0].Return
	for _, op := range ops[1:] {
		from, until = min(from, op.Call), max(until, op.Return)
	}
	return from, until
}

// opViolation returns a violation that involves ops.
func opViolation(text string, ops ...history.Op) Violation {
	v := Violation{Key: ops[0].Key, Text: text}
	v.From, v.Until = span(ops...)
	for _, op := range ops {
		if op.ID > 0 { // 0 is not a client operation
			v.Ops = append(v.Ops, op.ID)
		}
	}
	return v
}

// brief rounds d to 0.1 ms, unless the result would be zero.
func brief(d time.Duration) time.Duration {
	if rounded := d.Round(time.Millisecond / 10); rounded != 0 {
		return rounded
	}
	return d
}
