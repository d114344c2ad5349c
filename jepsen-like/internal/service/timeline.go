package service

import (
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// faultTimeline records a fault as one or more consecutive phases. The report shows how long clients waited during
// each, so a slow preparation or aftermath is a phase with a name of its own.
type faultTimeline struct {
	recorder *history.Recorder
	now      func() time.Duration
	phase    history.Fault // the current one, which is not recorded yet
}

func (s *Service) beginFault(kind string, targets ...string) *faultTimeline {
	phase := history.Fault{Kind: kind, Targets: targets, From: s.Now()}
	return &faultTimeline{recorder: s.Recorder, now: s.Now, phase: phase}
}

func (t *faultTimeline) targetAllReplicas() { t.phase.Targets = nil }

func (t *faultTimeline) setDetail(detail string) { t.phase.Detail = detail }

// endPreparation records the time so far under name. The fault itself begins now.
func (t *faultTimeline) endPreparation(name string) {
	t.recorder.AddFault(history.Fault{Kind: name, Targets: t.phase.Targets, From: t.phase.From, Until: t.now()})
	t.phase.From = t.now()
}

// beginAftermath records the fault itself. The time from now on is recorded under name.
func (t *faultTimeline) beginAftermath(name string) {
	t.end()
	t.phase.Kind = name
	t.phase.From = t.phase.Until
}

// end records the current phase.
func (t *faultTimeline) end() {
	t.phase.Until = t.now()
	t.recorder.AddFault(t.phase)
}
