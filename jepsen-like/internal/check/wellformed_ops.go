package check

import (
	"fmt"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// This file is the part of [wellFormed] that checks the clients' operations.

// checkOperations validates the recorded client operations.
func checkOperations(run history.Run, result *checkResult) {
	byID := map[int]history.Op{}
	lastOfClient := map[string]history.Op{}
	byRequestID := map[string]history.Op{}
	highestID := 0
	for _, op := range byCall(run.Ops) {
		result.Examined++
		if problem := malformed(op); problem != "" {
			text := fmt.Sprintf("operation %d (%s by %q) %s", op.ID, op.Kind, op.Client, problem)
			result.violation(opViolation(text, op))
		}

		// IDs are unique. They count from 1, so the highest also shows whether any are missing.
		if other, twice := byID[op.ID]; twice {
			result.violation(opViolation(fmt.Sprintf("duplicate operation ID %d", op.ID), other, op))
		}
		byID[op.ID] = op
		highestID = max(highestID, op.ID)

		// A client makes one call at a time.
		if before, known := lastOfClient[op.Client]; known && op.Call < before.Return && !sameBatch(before, op) {
			text := fmt.Sprintf("client %q has concurrent operations %d and %d", op.Client, before.ID, op.ID)
			result.violation(opViolation(text, before, op))
		}
		lastOfClient[op.Client] = op

		// A request ID belongs to one key.
		if first, known := byRequestID[op.RequestID]; known && op.RequestID != "" && first.Key != op.Key {
			text := fmt.Sprintf("operations %d and %d use one request ID for different keys", first.ID, op.ID)
			result.violation(opViolation(text, first, op))
		}
		byRequestID[op.RequestID] = op
	}
	if missing := highestID - len(byID); missing > 0 {
		result.inconclusive("%d operations are missing", missing)
	}
}

// sameBatch reports whether a and b are two keys of one retire call.
func sameBatch(a, b history.Op) bool {
	bothRetire := a.Kind.Op() == lease.OpRetire && a.Kind == b.Kind
	sameInterval := a.Call == b.Call && a.Return == b.Return
	return bothRetire && sameInterval && a.Key != b.Key
}

// malformed returns why op is malformed, or "".
func malformed(op history.Op) string {
	identified := op.ID >= 1 && op.Client != "" && op.Key != ""
	validInterval := op.Call >= 0 && op.Return >= op.Call
	hasRecordFields := op.Record.Epoch != 0 || op.Record.Key != "" || op.Remaining != 0
	hasSuccessFields := op.Now != 0 || op.Changed

	switch {
	case !identified || !validInterval || op.Attempts < 0:
		return "has an invalid ID, client, key, time or attempt count"
	case op.Outcome != history.Invalid && !matchesKind(op):
		return "has arguments or an outcome that do not match its kind"
	case hasRecord(op) && op.Record.Key != op.Key:
		return fmt.Sprintf("returned the wrong key %q", op.Record.Key)
	case !hasRecord(op) && (hasRecordFields || hasSuccessFields):
		return "failed, but has a result"
	case isRejection(op) && hasSuccessFields:
		return "was rejected, but has fields of a successful result"
	case op.Remaining < 0 || (op.Outcome == history.OK && op.Error != ""):
		return "has a negative remaining time, or succeeded with an error"
	default:
		return ""
	}
}

// matchesKind reports whether op's arguments and outcome are valid for its kind.
func matchesKind(op history.Op) bool {
	if op.TTL < 0 {
		return false
	}
	if op.RequestID != "" && op.Kind != history.Acquire {
		return false
	}
	if op.Changed && isRead(op) {
		return false
	}

	has := arguments{owner: op.Owner != "", epoch: op.Epoch > 0, ttl: op.TTL > 0}
	return has == argumentsOf(op.Kind) && !slices.Contains(impossibleOutcomes(op.Kind), op.Outcome)
}

// arguments says which arguments an operation has.
type arguments struct{ owner, epoch, ttl bool }

// argumentsOf returns the arguments that an operation of that kind must have. It must have no others.
func argumentsOf(kind history.Kind) arguments {
	switch kind {
	case history.Get, history.GetStale, history.Retire, history.RetireWithFloor:
		return arguments{}
	case history.Acquire:
		return arguments{owner: true, ttl: true}
	case history.Evict, history.EvictNow:
		return arguments{epoch: true}
	case history.Renew:
		return arguments{owner: true, epoch: true, ttl: true}
	default: // release and forget
		return arguments{owner: true, epoch: true}
	}
}

// impossibleOutcomes returns the rejections that the store never gives to an operation of that kind.
func impossibleOutcomes(kind history.Kind) []history.Outcome {
	switch kind {
	case history.Get, history.GetStale:
		return []history.Outcome{history.Held, history.Lost, history.Exhausted, history.InUse}
	case history.Acquire:
		return []history.Outcome{history.InUse}
	case history.Retire, history.RetireWithFloor:
		return []history.Outcome{history.Lost}
	default: // the operations that name an epoch
		return []history.Outcome{history.Held, history.Exhausted, history.InUse}
	}
}
