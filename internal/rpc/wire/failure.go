package wire

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/lease"
)

// Effect is the effect that a failed call may have had. It decides the meaning of a failure
// without a reason.
type Effect uint8

const (
	// Reads has none: the failure is [lease.ErrUnavailable].
	Reads Effect = iota
	// Mutates may have changed the state: the failure is [lease.ErrOutcomeUnknown].
	Mutates
)

// unexplained returns the meaning of a failure for which the server gave no reason.
func (e Effect) unexplained() error {
	if e == Mutates {
		return lease.ErrOutcomeUnknown
	}
	return lease.ErrUnavailable
}

// The keys of error metadata. They are part of the public protocol.
const (
	fieldName      = "field"
	problemName    = "problem"
	limitName      = "limit"
	resourceName   = "resource"
	quotaName      = "quota"
	retryName      = "retry_after_ms"
	keyName        = "key"
	ownerName      = "owner"
	sessionName    = "session"
	clusterName    = "cluster_id"
	indexName      = "index"
	actionName     = "action"
	memberName     = "member"
	transientName  = "transient"
	remainName     = "remaining_ms"
	featureName    = "feature"
	membersName    = "members"
	oldestName     = "oldest"
	identityName   = "identity"
	permissionName = "permission"
	prefixName     = "prefix"
	expectedName   = "expected"
	actualName     = "actual"
	successorName  = "successor"
	initName       = "initialized"
)

// ErrUninitialized accompanies [lease.ErrUnavailable] in the errors of a node that waits for its
// cluster to be bootstrapped.
var ErrUninitialized = errors.New("the cluster is not initialized")

// FailureToProto converts err to the failure of one operation in a batch. Errors from outside
// package lease get no reason. If err wraps several lease errors, an unknown outcome takes
// precedence over its cause.
func FailureToProto(err error) *leasepb.Failure {
	f := &leasepb.Failure{Message: printable(err.Error())}
	var (
		held        *lease.HeldError
		lost        *lease.LostError
		session     *lease.SessionLostError
		invalid     *lease.InvalidError
		exhausted   *lease.ExhaustedError
		waits       *lease.NotWaitingError
		compacted   *lease.CompactedError
		slow        *lease.WatchTooSlowError
		member      *lease.MemberError
		forbidden   *lease.ForbiddenError
		inUse       *lease.InUseError
		restoring   *lease.RestoringError
		restore     *lease.RestoreError
		initial     *lease.InitError
		unsupported *lease.NotSupportedError
		wrong       *lease.WrongClusterError
	)

	switch {
	case errors.Is(err, lease.ErrOutcomeUnknown):
		f.Reason = string(lease.CodeOutcomeUnknown)
	case errors.As(err, &held):
		f.Reason = string(lease.CodeHeld)
		f.Record = leaseToProto(held.Record, millisUp(held.Remaining))
		f.QueuePosition = int32(held.QueuePosition)
	case errors.As(err, &lost):
		f.Reason = string(lease.CodeLost)
		f.Record = leaseToProto(lost.Record, millisUp(lost.Remaining))
	case errors.As(err, &session):
		f.Reason = string(lease.CodeSessionLost)
		f.Metadata = map[string]string{sessionName: strconv.FormatUint(uint64(session.Session), 10)}
	case errors.As(err, &invalid):
		f.Reason = string(lease.CodeInvalid)
		f.Metadata = map[string]string{
			fieldName:   printable(invalid.Field),
			problemName: printable(invalid.Problem),
			limitName:   printable(invalid.Limit),
		}
	case errors.As(err, &exhausted):
		f.Reason = string(lease.CodeExhausted)
		f.Metadata = exhaustedToMetadata(exhausted)
	case errors.As(err, &waits):
		f.Reason = string(lease.CodeNotWaiting)
		f.Metadata = map[string]string{keyName: printable(waits.Key), ownerName: printable(waits.Owner)}
	case errors.As(err, &compacted):
		f.Reason = string(lease.CodeCompacted)
		f.Metadata = positionToMetadata(compacted.After)
		f.Metadata[oldestName] = strconv.FormatUint(compacted.Oldest.Index, 10)
	case errors.As(err, &slow):
		f.Reason = string(lease.CodeWatchTooSlow)
		f.Metadata = positionToMetadata(slow.Last)
	case errors.As(err, &member):
		f.Reason = string(lease.CodeMemberRejected)
		f.Metadata = map[string]string{
			actionName:    string(member.Change.Action),
			memberName:    printable(member.Change.ID),
			problemName:   printable(member.Problem),
			transientName: strconv.FormatBool(member.Transient),
		}
	case errors.As(err, &forbidden):
		f.Reason = string(lease.CodeForbidden)
		f.Metadata = map[string]string{
			identityName:   printable(forbidden.Identity),
			permissionName: printable(forbidden.Permission),
			keyName:        printable(forbidden.Key),
			prefixName:     strconv.FormatBool(forbidden.Prefix),
			ownerName:      printable(forbidden.Owner),
		}
	case errors.As(err, &inUse):
		f.Reason = string(lease.CodeKeyInUse)
		f.Metadata = map[string]string{keyName: printable(inUse.Key), problemName: printable(inUse.Problem)}
	case errors.As(err, &restoring):
		f.Reason = string(lease.CodeRestoring)
		f.Metadata = map[string]string{
			keyName:    printable(restoring.Key),
			remainName: strconv.FormatInt(millisUp(restoring.Remaining), 10),
		}
	case errors.As(err, &initial):
		f.Reason = string(lease.CodeInitRejected)
		f.Metadata = map[string]string{problemName: printable(initial.Problem)}
	case errors.As(err, &restore):
		f.Reason = string(lease.CodeRestoreRejected)
		f.Metadata = map[string]string{problemName: printable(restore.Problem)}
	case errors.As(err, &unsupported):
		f.Reason = string(lease.CodeNotSupported)
		f.Metadata = map[string]string{
			featureName: printable(unsupported.Feature),
			membersName: strings.Join(unsupported.Members, ","),
		}
	case errors.As(err, &wrong):
		f.Reason = string(lease.CodeWrongCluster)
		f.Metadata = map[string]string{
			expectedName:  printable(wrong.Expected),
			actualName:    printable(wrong.Actual),
			successorName: strconv.FormatBool(wrong.Successor),
		}
	case errors.Is(err, lease.ErrUnavailable):
		f.Reason = string(lease.CodeUnavailable)
		if errors.Is(err, ErrUninitialized) {
			f.Metadata = map[string]string{initName: "false"}
		}
	case errors.Is(err, lease.ErrUnauthenticated):
		f.Reason = string(lease.CodeUnauthenticated)
	}
	return f
}

// FailureFromProto is the inverse of [FailureToProto]. If the reason is missing or unknown, or a
// detail is missing, effect selects the code. It never returns nil.
func FailureFromProto(f *leasepb.Failure, effect Effect) error {
	switch lease.Code(f.GetReason()) {
	case lease.CodeHeld:
		if record, remaining, err := leaseFromProto(f.GetRecord()); err == nil {
			// The position is only displayed, so clamp it instead of failing.
			queuePosition := int(min(max(f.GetQueuePosition(), 0), lease.MaxWaitersPerKey))
			return &lease.HeldError{Record: record, Remaining: remaining, QueuePosition: queuePosition}
		}
	case lease.CodeLost:
		if record, remaining, err := leaseFromProto(f.GetRecord()); err == nil {
			return &lease.LostError{Record: record, Remaining: remaining}
		}
	case lease.CodeSessionLost:
		if id, err := strconv.ParseUint(f.GetMetadata()[sessionName], 10, 64); err == nil {
			return &lease.SessionLostError{Session: lease.SessionID(id)}
		}
	case lease.CodeInvalid:
		m := f.GetMetadata()
		return &lease.InvalidError{Field: m[fieldName], Problem: m[problemName], Limit: m[limitName]}
	case lease.CodeExhausted:
		m := f.GetMetadata()
		if limit, err := strconv.ParseUint(m[limitName], 10, 64); err == nil {
			return &lease.ExhaustedError{
				Resource:   m[resourceName],
				Limit:      limit,
				Key:        m[keyName],
				Quota:      lease.Quota(m[quotaName]),
				RetryAfter: RetryAfter(m),
			}
		}
	case lease.CodeNotWaiting:
		m := f.GetMetadata()
		return &lease.NotWaitingError{Key: m[keyName], Owner: m[ownerName]}
	case lease.CodeCompacted:
		after, ok := positionFromMetadata(f.GetMetadata())
		if oldest, err := strconv.ParseUint(f.GetMetadata()[oldestName], 10, 64); ok && err == nil {
			return &lease.CompactedError{
				After:  after,
				Oldest: lease.Position{ClusterID: after.ClusterID, Index: oldest},
			}
		}
	case lease.CodeWatchTooSlow:
		if last, ok := positionFromMetadata(f.GetMetadata()); ok {
			return &lease.WatchTooSlowError{Last: last}
		}
	case lease.CodeMemberRejected:
		m := f.GetMetadata()
		return &lease.MemberError{
			Change:    lease.MemberChange{Action: lease.MemberAction(m[actionName]), ID: m[memberName]},
			Problem:   m[problemName],
			Transient: m[transientName] == "true",
		}
	case lease.CodeForbidden:
		m := f.GetMetadata()
		return &lease.ForbiddenError{
			Identity:   m[identityName],
			Permission: m[permissionName],
			Key:        m[keyName],
			Prefix:     m[prefixName] == "true",
			Owner:      m[ownerName],
		}
	case lease.CodeKeyInUse:
		m := f.GetMetadata()
		return &lease.InUseError{Key: m[keyName], Problem: m[problemName]}
	case lease.CodeRestoring:
		m := f.GetMetadata()
		if ms, err := strconv.ParseInt(m[remainName], 10, 64); err == nil && ms >= 0 && ms <= maxMillis {
			return &lease.RestoringError{Key: m[keyName], Remaining: time.Duration(ms) * time.Millisecond}
		}
	case lease.CodeInitRejected:
		return &lease.InitError{Problem: f.GetMetadata()[problemName]}
	case lease.CodeRestoreRejected:
		return &lease.RestoreError{Problem: f.GetMetadata()[problemName]}
	case lease.CodeNotSupported:
		m := f.GetMetadata()
		unsupported := &lease.NotSupportedError{Feature: m[featureName]}
		if m[membersName] != "" {
			unsupported.Members = strings.Split(m[membersName], ",")
		}
		return unsupported
	case lease.CodeWrongCluster:
		m := f.GetMetadata()
		return &lease.WrongClusterError{
			Expected:  m[expectedName],
			Actual:    m[actualName],
			Successor: m[successorName] == "true",
		}
	case lease.CodeUnauthenticated:
		return &remoteError{text: f.GetMessage(), is: lease.ErrUnauthenticated}
	case lease.CodeUnavailable:
		if f.GetMetadata()[initName] == "false" {
			return &remoteError{text: f.GetMessage(), is: errors.Join(lease.ErrUnavailable, ErrUninitialized)}
		}
		return &remoteError{text: f.GetMessage(), is: lease.ErrUnavailable}
	case lease.CodeOutcomeUnknown:
		return &remoteError{text: f.GetMessage(), is: effect.unexplained()}
	}
	return fmt.Errorf("%s %q: %w", f.GetReason(), f.GetMessage(), effect.unexplained())
}

// RetryAfter returns the retry delay in the metadata of a failure, or 0 if it has no valid one.
func RetryAfter(metadata map[string]string) time.Duration {
	ms, err := strconv.ParseUint(metadata[retryName], 10, 32)
	if err != nil {
		return 0
	}
	return time.Duration(ms) * time.Millisecond
}

func exhaustedToMetadata(e *lease.ExhaustedError) map[string]string {
	m := map[string]string{resourceName: printable(e.Resource), limitName: strconv.FormatUint(e.Limit, 10)}
	if e.Key != "" {
		m[keyName] = printable(e.Key)
	}
	if e.Quota != "" {
		m[quotaName] = printable(string(e.Quota))
	}
	if e.RetryAfter > 0 {
		m[retryName] = strconv.FormatInt(millisUp(e.RetryAfter), 10)
	}
	return m
}

func positionToMetadata(p lease.Position) map[string]string {
	return map[string]string{clusterName: printable(p.ClusterID), indexName: strconv.FormatUint(p.Index, 10)}
}

func positionFromMetadata(m map[string]string) (p lease.Position, ok bool) {
	index, err := strconv.ParseUint(m[indexName], 10, 64)
	return lease.Position{ClusterID: m[clusterName], Index: index}, err == nil
}

// remoteError preserves the server's error message.
type remoteError struct {
	text string
	is   error
}

func (e *remoteError) Error() string { return e.text }
func (e *remoteError) Unwrap() error { return e.is }

// IsServerError reports whether an UNAVAILABLE or OUTCOME_UNKNOWN error returned by [FromCall] came
// from a server, as opposed to the transport.
func IsServerError(err error) bool {
	_, ok := errors.AsType[*remoteError](err)
	return ok
}

// printable replaces invalid UTF-8, which protobuf cannot encode in a string.
func printable(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }
