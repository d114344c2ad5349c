package lease

import (
	"fmt"
	"strings"
	"time"
)

// EvictRequest revokes a lease. It is an operator action; owners release their leases instead.
type EvictRequest struct {
	Key string
	// Epoch identifies the lease to evict. A later lease of the key is not affected.
	Epoch uint64
	// Mode is [EvictAtEnd], which rejects renewals until the lease expires, or [EvictNow], which ends it immediately.
	Mode Mode
	// By names the operator for the history, in at most [MaxOwnerBytes]. A cluster that
	// authenticates clients replaces it with the client's identity.
	By string
}

// RetireRequest deletes the records of unused keys.
type RetireRequest struct {
	// Keys lists at most [MaxBatchRetire] keys.
	Keys []string
	// Mode is [RetireFree] or [RetireWithFloor]. Only the latter retires a [Record.Permanent] key.
	Mode Mode
	// By names the operator; see [EvictRequest.By].
	By string
}

// RestoreProgress reports the progress of a restore from a backup.
type RestoreProgress struct {
	// LastKey is the most recently restored key, or empty.
	LastKey string
	// Keys is the number of restored keys.
	Keys uint64
	// BaseEpoch is a lower bound for epochs: every new grant has a higher one.
	BaseEpoch uint64
	// Finished reports that the restore is complete.
	Finished bool
	// HoldOff is the time left until the cluster grants leases again. It waits because owners may still be working
	// under leases from the cluster that it replaces.
	HoldOff time.Duration
}

// InUseError reports that a key cannot be retired. Nothing was changed.
type InUseError struct {
	Key string
	// Problem describes the cause and how to resolve it.
	Problem string
}

func (e *InUseError) Error() string { return fmt.Sprintf("%q was not retired: %s", e.Key, e.Problem) }

// Code returns [CodeKeyInUse].
func (e *InUseError) Code() Code { return CodeKeyInUse }

// NotSupportedError rejects a request that requires a newer version on all members. Nothing was
// changed.
type NotSupportedError struct {
	// Feature names the unsupported feature.
	Feature string
	// Members lists the members to upgrade. It is empty if all members support the feature and the
	// cluster is about to enable it.
	Members []string
}

func (e *NotSupportedError) Error() string {
	if len(e.Members) == 0 {
		return e.Feature + " is not supported yet: all members support it, " +
			"and the cluster enables it within two minutes; retry then, and check that no node runs with --hold-version"
	}
	return fmt.Sprintf("%s is not supported yet: upgrade %s, or start it without --hold-version",
		e.Feature, strings.Join(e.Members, ", "))
}

// Code returns [CodeNotSupported].
func (e *NotSupportedError) Code() Code { return CodeNotSupported }

// RestoringError rejects an acquire during a restore from a backup. It also does so for a while afterward, the
// "hold-off", so that the old cluster's leases can expire. A partially restored cluster also rejects a backup or a new
// session with this error. Nothing was changed.
type RestoringError struct {
	// Key is empty for a backup or a session.
	Key string
	// Remaining is the rest of the hold-off, or 0 while the backup is still loading.
	Remaining time.Duration
}

func (e *RestoringError) Error() string {
	if e.Key == "" {
		return "the cluster has an unfinished restore, so it cannot save a backup or open a session; " +
			"rerun the restore to complete it"
	}
	if e.Remaining == 0 {
		return fmt.Sprintf("%q was not granted: the cluster is being restored from a backup; retry when that is done",
			e.Key)
	}
	return fmt.Sprintf("%q was not granted: the cluster was restored from a backup, "+
		"and grants nothing for another %v while the old cluster's leases expire",
		e.Key, e.Remaining.Round(time.Millisecond))
}

// Code returns [CodeRestoring].
func (e *RestoringError) Code() Code { return CodeRestoring }

// RestoreError rejects a restore from a backup. Nothing was changed.
type RestoreError struct {
	// Problem describes the cause and how to resolve it.
	Problem string
}

func (e *RestoreError) Error() string { return "the backup was not restored: " + e.Problem }

// Code returns [CodeRestoreRejected].
func (e *RestoreError) Code() Code { return CodeRestoreRejected }
