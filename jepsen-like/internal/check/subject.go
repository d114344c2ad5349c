package check

import (
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// subject is the run under examination, with the indexes that the checkers share.
type subject struct {
	run     history.Run
	options Options
	// writes has all writes. run.Writes lacks the [history.Write.EpochOnly] ones, which only [takeover] can judge.
	writes []history.Write

	fullyRecordedKeys []string                        // sorted
	ops               map[string][]history.Op         // by key, in call order
	stored            map[string][]lease.HistoryEntry // by key, in log order
	grants            map[string]*grants              // what is known of each key's epochs
	bases             baseEpochs                      // the epochs after which a key without a record can start
}

func newSubject(run history.Run, o Options) *subject {
	s := &subject{
		run:     run,
		writes:  run.Writes,
		options: o.withDefaults(),
		ops:     model.Split(run.Ops),
		grants:  map[string]*grants{},
		bases:   basesOf(run),
	}
	s.run.Writes = slices.DeleteFunc(slices.Clone(run.Writes), func(w history.Write) bool { return w.EpochOnly })
	s.stored = map[string][]lease.HistoryEntry{}
	for _, e := range run.Stored {
		s.stored[e.Key] = append(s.stored[e.Key], e)
	}

	for key := range s.ops {
		if s.fullyRecorded(key) {
			s.fullyRecordedKeys = append(s.fullyRecordedKeys, key)
		}
		s.indexKey(key)
	}

	slices.Sort(s.fullyRecordedKeys)
	for _, view := range run.LocalViews {
		s.indexKey(view.Key)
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

// skipReason returns why a check does not apply to the run, or "". A user's program may report only its writes, and
// of those only the epoch.
func (s *subject) skipReason(check string) string {
	reportsWrites := s.options.Application && len(s.writes) > 0
	needsViews := check == "exclusion" || check == "local-views"
	switch {
	case reportsWrites && needsViews && len(s.run.LocalViews) == 0:
		return `the program does not report "held"`
	case reportsWrites && check == "fencing" && len(s.run.Writes) == 0:
		return "the program does not report whether its writes were accepted"
	default:
		return s.options.Skip[check]
	}
}

// fullyRecorded reports whether all operations on key are recorded. There are two kinds of keys:
//
//   - The harness's own clients record every request to their keys.
//   - The holder library's requests are not recorded. Its keys show only admin operations, such as evictions.
func (s *subject) fullyRecorded(key string) bool {
	return slices.ContainsFunc(s.ops[key], func(op history.Op) bool { return !op.Kind.IsAdmin() })
}

// indexKey indexes the grants of key, if it has not done so already.
func (s *subject) indexKey(key string) {
	if s.grants[key] == nil {
		s.grants[key] = gatherGrants(s, key)
	}
}
