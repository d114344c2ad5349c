package check

import (
	"math"
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// An operator can retire a key, which deletes its record. That excuses what would otherwise be a violation: if one read
// shows epoch 5 and the next shows no record, the key must have been retired in between.

// endOfTime is later than anything in a run.
const endOfTime = time.Duration(math.MaxInt64)

// epochRange is the epochs from from up to, but not including, until.
type epochRange struct{ from, until uint64 }

func (r epochRange) contains(epoch uint64) bool { return epoch >= r.from && epoch < r.until }

// epochsFrom returns from and all later epochs.
func epochsFrom(from uint64) epochRange { return epochRange{from, math.MaxUint64} }

// epochsBetween returns the epochs at which a key can have been retired between two observations. If it was seen at
// epoch 3 and later at 6, those are 3 to 5. If it later had no record, there is no upper limit.
func epochsBetween(from uint64, later lease.Record) epochRange {
	if later.Epoch == noRecord {
		return epochsFrom(from)
	}
	return epochRange{from, later.Epoch}
}

// retirements is the evidence that one key was retired.
type retirements struct {
	requests     []history.Op // the requests to retire the key that succeeded, or may have
	storedEpochs []uint64     // the epochs at which the cluster's own history shows a retirement
}

// possibleIn reports whether the key may have been retired while its epoch was in the range, no later than the time by.
// The cluster's history does not say when a retirement was requested, so r.storedEpochs count regardless of by.
func (r retirements) possibleIn(epochs epochRange, by time.Duration) bool {
	requested := slices.ContainsFunc(r.requests, func(op history.Op) bool { return mayHaveRetired(op, epochs, by) })
	return requested || slices.ContainsFunc(r.storedEpochs, epochs.contains)
}

// mayDiscardFloor is like possibleIn, but counts only the requests of kind RetireWithFloor. Only those can delete a
// record that has a floor, the epoch up to which an owner has declared the key's data erased. It ignores
// r.storedEpochs, because the cluster's history does not say which kind of request caused a retirement.
func (r retirements) mayDiscardFloor(epochs epochRange, by time.Duration) bool {
	return slices.ContainsFunc(r.requests, func(op history.Op) bool {
		return op.Kind == history.RetireWithFloor && mayHaveRetired(op, epochs, by)
	})
}

func mayHaveRetired(request history.Op, epochs epochRange, by time.Duration) bool {
	if request.Call > by {
		return false
	}
	if isAckedChange(request) {
		return epochs.contains(request.Record.Epoch)
	}
	return true // without a response, any epoch is possible
}
