package check_test

import "path"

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

// exceptions lists the mutations that may pass.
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
