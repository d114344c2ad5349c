package lease

import (
	"fmt"
	"strings"
	"time"
)

// EvictRequest takes a lease away from its owner. It is for operators, not for owners.
type EvictRequest struct {
	Key string
	// Epoch is that of the lease: a later lease of the key is left alone.
	Epoch uint64
	// Mode is [EvictAtEnd] or [EvictNow].
	Mode Mode
	// By is who does it, for the history: at most [MaxOwnerBytes]. A cluster that knows its
	// clients puts the client's identity in its place.
	By string
}

// Mutation returns r as a mutation.
func (r EvictRequest) Mutation() Mutation {
	return Mutation{Op: OpEvict, Key: r.Key, Epoch: r.Epoch, Mode: r.Mode, By: r.By}
}

// RetireRequest removes the records of keys that nobody uses.
type RetireRequest struct {
	// Keys are at most [MaxBatchRetire].
	Keys []string
	// Mode is [RetireFree] or [RetireWithFloor].
	Mode Mode
	// By is as that of an [EvictRequest].
	By string
}

// Mutations returns r as a mutation for each key.
func (r RetireRequest) Mutations() []Mutation {
	mutations := make([]Mutation, len(r.Keys))
	for i, key := range r.Keys {
		mutations[i] = Mutation{Op: OpRetire, Key: key, Mode: r.Mode, By: r.By}
	}
	return mutations
}

// RestoreProgress is how far a restore from a backup is.
type RestoreProgress struct {
	// LastKey is the key restored last, empty if there is none.
	LastKey string
	// Keys is the number of restored keys.
	Keys uint64
	// BaseEpoch is the epoch after which all keys continue.
	BaseEpoch uint64
	// Finished says that the restore is complete, and HoldOff for how long the cluster still
	// grants nothing.
	Finished bool
	HoldOff  time.Duration
}

// InUseError refuses to retire a key. Nothing was changed.
type InUseError struct {
	Key string
	// Problem is what is in the way, and what to do about it.
	Problem string
}

func (e *InUseError) Error() string { return fmt.Sprintf("%q was not retired: %s", e.Key, e.Problem) }

// Code returns [CodeKeyInUse].
func (e *InUseError) Code() Code { return CodeKeyInUse }

// NotSupportedError refuses what needs a later version of all members. Nothing was changed.
type NotSupportedError struct {
	// Feature cannot be done yet.
	Feature string
	// Members are those that have to be updated; empty if all members support it, and the
	// cluster is about to.
	Members []string
}

func (e *NotSupportedError) Error() string {
	if len(e.Members) == 0 {
		return e.Feature + " is not supported yet: all members support it, and the cluster enables it within two minutes; retry then, and check that no node runs with --hold-version"
	}
	return fmt.Sprintf("%s is not supported yet: upgrade %s, or start it without --hold-version", e.Feature, strings.Join(e.Members, ", "))
}

// Code returns [CodeNotSupported].
func (e *NotSupportedError) Code() Code { return CodeNotSupported }

// RestoringError refuses an acquire while the cluster is restored from a backup, and until the
// owners of the old cluster have certainly stopped. Nothing was changed. It also refuses to save a
// backup before the restore has ended: keys would be missing.
type RestoringError struct {
	// Key is empty for a backup.
	Key string
	// Remaining is how long nothing is granted; 0 while the backup is still being loaded.
	Remaining time.Duration
}

func (e *RestoringError) Error() string {
	if e.Key == "" {
		return "no backup was saved: the cluster has an unfinished restore; rerun the restore to complete it"
	}
	if e.Remaining == 0 {
		return fmt.Sprintf("%q was not granted: the cluster is being restored from a backup; retry when that is done", e.Key)
	}
	return fmt.Sprintf("%q was not granted: the cluster was restored from a backup, and grants nothing for another %v while the old cluster's leases expire", e.Key, e.Remaining.Round(time.Millisecond))
}

// Code returns [CodeRestoring].
func (e *RestoringError) Code() Code { return CodeRestoring }

// RestoreError refuses a restore from a backup. Nothing was changed.
type RestoreError struct {
	// Problem is what is in the way, and what to do about it.
	Problem string
}

func (e *RestoreError) Error() string { return "the backup was not restored: " + e.Problem }

// Code returns [CodeRestoreRejected].
func (e *RestoreError) Code() Code { return CodeRestoreRejected }
