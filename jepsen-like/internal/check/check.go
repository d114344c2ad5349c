package check

import (
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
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
	// Application is set if the holders are a user's program, which reports its own writes, and maybe "local
	// views": the periods in which it believed that it held a lease.
	Application bool
	// Service is set if the run tests a user's HTTP service, which reports nothing. Its responses are checked
	// instead.
	Service bool
	// Load adds a check that the clients have renewed and released enough, and Snapshots one that followers have
	// installed snapshots. They can only be inconclusive: the other checks find what went wrong.
	Load, Snapshots bool
	// RequireEvidence makes a check that examined nothing [Unknown] instead of [Skipped]. An example is the
	// exclusion check of a run in which no key changed its owner. Leave it unset only if other runs can supply that
	// evidence.
	RequireEvidence bool
	// Skip maps the names of checkers to skip to the reason.
	Skip map[string]string
}

// dataCheck is the name of the check of a service.
const dataCheck = "data"

// The defaults of [Options].
const (
	defaultPerKey           = 10 * time.Second
	defaultRetainedGrants   = 16
	defaultRetainedRenewals = 8
)

func (o Options) withDefaults() Options {
	if o.PerKey == 0 {
		o.PerKey = defaultPerKey
	}
	if o.RetainedGrants == 0 {
		o.RetainedGrants = defaultRetainedGrants
	}
	if o.RetainedRenewals == 0 {
		o.RetainedRenewals = defaultRetainedRenewals
	}
	return o
}

// checker tests one guarantee.
type checker struct {
	name      string
	guarantee string
	unit      string // names what it has examined, as in "120 reads"
	run       func(*subject, *checkResult)
}

// checkers returns the checkers of leases, in the order of the report. The linearizability checker
// stores its results in v.Keys.
func checkers(v *Verdict) []checker {
	return []checker{
		{
			name:      "well-formed",
			guarantee: "The recorded history is complete and well-formed.",
			unit:      "entries",
			run:       wellFormed,
		},
		{
			name:      "linearizable",
			guarantee: "The operations on each key are linearizable.",
			unit:      "responses",
			run:       func(s *subject, result *checkResult) { v.Keys = linearizable(s, result) },
		},
		{
			name:      "fresh-reads",
			guarantee: "A linearizable read reflects every change acknowledged before it started.",
			unit:      "reads",
			run:       freshReads,
		},
		{
			name:      "stale-reads",
			guarantee: "A stale read returns a state that once existed.",
			unit:      "reads",
			run:       staleReads,
		},
		{
			name:      "epochs",
			guarantee: "Each epoch is granted once, to one owner and request. Epochs increase by one.",
			unit:      "records",
			run:       epochs,
		},
		{
			name:      "exclusion",
			guarantee: "No two holders consider themselves the owner of a key at the same time.",
			unit:      "changes of owner",
			run:       exclusion,
		},
		{
			name:      "local-views",
			guarantee: "No holder considers a lease valid after it has ended, or for longer than was granted.",
			unit:      "local views",
			run:       localViews,
		},
		{
			name:      "fencing",
			guarantee: "The resource accepts only granted fencing tokens, in non-decreasing order.",
			unit:      "changes of token",
			run:       fencing,
		},
		{
			name:      "takeover",
			guarantee: "The application stops writing when it releases or loses a lease.",
			unit:      "lost leases",
			run:       takeover,
		},
		{
			name:      "floor",
			guarantee: "The forgotten floor never decreases, and advances only through a forget.",
			unit:      "records",
			run:       floor,
		},
		{
			name: "history",
			guarantee: "The stored history has all acknowledged changes and held grants, in order, " +
				"and nothing unrequested.",
			unit: "entries",
			run:  storedHistory,
		},
		{
			name:      "durability",
			guarantee: "The final records reflect every acknowledged change.",
			unit:      "records",
			run:       durability,
		},
		{
			name:      "digests",
			guarantee: "Nodes that have applied the same entries have the same state.",
			unit:      "digests",
			run:       digests,
		},
		{
			name:      "watch",
			guarantee: "Watchers receive every change and expiry exactly once, in order.",
			unit:      "events",
			run:       watched,
		},
		{
			name:      "sessions",
			guarantee: "A session has one owner, and extends no detached lease. Once it expires, so do all its leases.",
			unit:      "events",
			run:       sessions,
		},
		{
			name:      "clock",
			guarantee: "The cluster clock is monotonic and no faster than real time. No lease expires early.",
			unit:      "readings",
			run:       clock,
		},
		{
			name:      "liveness",
			guarantee: "Every node serves requests after faults heal.",
			unit:      "recoveries",
			run:       excuseSlowCluster(liveness),
		},
		{
			name: "slow",
			guarantee: "While disks and links are only slow, no owner is fenced, no node exits, writes succeed, " +
				"and elections are few.",
			unit: "faults",
			run:  excuseSlowCluster(slow),
		},
	}
}

// Run applies all checkers to run, which it does not modify.
func Run(run history.Run, o Options) Verdict {
	began := time.Now()
	s := newSubject(run, o)
	v := Verdict{Waits: longestWaits(run)}

	// A service gets a check of its data, instead of the four checks that need reports from holders.
	if o.Service {
		result := &checkResult{Check{
			Name:        dataCheck,
			Unit:        "writes checked after a fault",
			Status:      Pass,
			Application: true,
			Guarantee: "No acknowledged write is lost or duplicated, no read is stale, " +
				"and no rejected write is applied.",
		}}
		v.Data = serviceData(s, result)
		result.requireEvidence(s, true)
		v.Checks = append(v.Checks, result.Check, containment(run))
	}

	for _, c := range append(checkers(&v), coverageCheckers(o)...) {
		needsHolderReports := slices.Contains([]string{"exclusion", "local-views", "fencing", "takeover"}, c.name)
		if needsHolderReports && o.Service {
			continue
		}
		result := &checkResult{
			Check{
				Name:        c.name,
				Guarantee:   c.guarantee,
				Unit:        c.unit,
				Status:      Pass,
				Application: needsHolderReports && o.Application,
			},
		}
		if reason := s.skipReason(c.name); reason != "" {
			result.Status = Skipped
			result.note("%s", reason)
		} else {
			c.run(s, result)
			result.requireEvidence(s, o.RequireEvidence)
		}
		v.Checks = append(v.Checks, result.Check)
	}
	v.Took = time.Since(began)
	return v
}
