package model

import (
	"fmt"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// Describe formats op's request and response on one line.
func Describe(op history.Op) string {
	return fmt.Sprintf("#%d %s by %s: %s", op.ID, requestText(op), op.Client, responseText(op))
}

func requestText(op history.Op) string {
	switch op.Kind {
	case history.Acquire:
		return fmt.Sprintf("acquire(%q, %v, id %q)", op.Owner, op.TTL, op.RequestID)
	case history.Renew:
		return fmt.Sprintf("renew(%q, epoch %d, %v)", op.Owner, op.Epoch, op.TTL)
	case history.Evict, history.EvictNow:
		return fmt.Sprintf("%s(epoch %d)", op.Kind, op.Epoch)
	case history.Release, history.Forget:
		return fmt.Sprintf("%s(%q, epoch %d)", op.Kind, op.Owner, op.Epoch)
	default:
		return string(op.Kind) + "()"
	}
}

// responseText formats op's outcome, followed by the record and the clock if the response has them.
func responseText(op history.Op) string {
	r := op.Record
	var shown string
	switch {
	case !hasCheckedResponse(op) && op.Kind != history.GetStale:
		return string(op.Outcome)
	case r.Epoch == 0:
		shown = "never granted"
	default:
		shown = fmt.Sprintf("epoch %d of %q, until %d ms, %v left", r.Epoch, r.Owner, r.LeaseUntil.Millis(), op.Remaining)
		if r.Evicted {
			shown += ", evicted"
		}
		if r.ForgottenAtEpoch > 0 {
			shown += fmt.Sprintf(", floor %d", r.ForgottenAtEpoch)
		}
	}

	if op.Now != 0 {
		shown += fmt.Sprintf(", clock %d ms", op.Now.Millis())
	}
	isRead := op.Kind == history.Get || op.Kind == history.GetStale
	if op.Outcome == history.OK && !isRead && !op.Changed {
		shown += ", unchanged"
	}
	return string(op.Outcome) + ", " + shown
}

// describe returns the label of an operation in porcupine's visualization.
func (in *input) describe() string {
	switch in.role {
	case endOfHistory:
		return "end of history: pending operations have no effect"
	case indeterminate:
		return fmt.Sprintf("#%d %s by %s: outcome unknown", in.op.ID, requestText(in.op), in.op.Client)
	default:
		return Describe(in.op)
	}
}
