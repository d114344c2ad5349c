package wire

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file converts the errors of package lease to and from a [leasepb.Failure]. A Failure has the error's
// code as its reason, and the error's fields as a map of strings. Batches and HTTP responses contain it as it
// is, and status.go turns it into a gRPC status. The two large switches mirror each other, with one case for
// each code.

// Effect says whether a call can change the state. It decides the meaning of a failure for which the server
// gave no reason, such as a broken connection.
type Effect uint8

const (
	// Reads changes nothing, so a retry is safe: the failure is [lease.ErrUnavailable].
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

// FailureToProto converts err. Errors from outside package lease get no reason. If err wraps several lease
// errors, an unknown outcome takes precedence over its cause.
func FailureToProto(err error) *leasepb.Failure {
	f := &leasepb.Failure{Message: validUTF8(err.Error())}
	var (
		held            *lease.HeldError
		lost            *lease.LostError
		sessionLost     *lease.SessionLostError
		invalid         *lease.InvalidError
		exhausted       *lease.ExhaustedError
		notWaiting      *lease.NotWaitingError
		compacted       *lease.CompactedError
		tooSlow         *protocol.WatchTooSlowError
		member          *lease.MemberError
		forbidden       *lease.ForbiddenError
		inUse           *lease.InUseError
		restoring       *lease.RestoringError
		restoreRejected *lease.RestoreError
		initRejected    *lease.InitError
		unsupported     *lease.NotSupportedError
		wrongCluster    *lease.WrongClusterError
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
	case errors.As(err, &sessionLost):
		f.Reason = string(lease.CodeSessionLost)
		f.Metadata = map[string]string{sessionName: strconv.FormatUint(uint64(sessionLost.Session), 10)}
	case errors.As(err, &invalid):
		f.Reason = string(lease.CodeInvalid)
		f.Metadata = map[string]string{
			fieldName:   validUTF8(invalid.Field),
			problemName: validUTF8(invalid.Problem),
			limitName:   validUTF8(invalid.Limit),
		}
	case errors.As(err, &exhausted):
		f.Reason = string(lease.CodeExhausted)
		f.Metadata = exhaustedToMetadata(exhausted)
	case errors.As(err, &notWaiting):
		f.Reason = string(lease.CodeNotWaiting)
		f.Metadata = map[string]string{keyName: validUTF8(notWaiting.Key), ownerName: validUTF8(notWaiting.Owner)}
	case errors.As(err, &compacted):
		f.Reason = string(lease.CodeCompacted)
		f.Metadata = positionToMetadata(compacted.After)
		f.Metadata[oldestName] = strconv.FormatUint(compacted.Oldest.Index, 10)
	case errors.As(err, &tooSlow):
		f.Reason = string(lease.CodeWatchTooSlow)
		f.Metadata = positionToMetadata(tooSlow.Last)
	case errors.As(err, &member):
		f.Reason = string(lease.CodeMemberRejected)
		f.Metadata = map[string]string{
			actionName:    string(member.Change.Action),
			memberName:    validUTF8(member.Change.ID),
			problemName:   validUTF8(member.Problem),
			transientName: strconv.FormatBool(member.Transient),
		}
	case errors.As(err, &forbidden):
		f.Reason = string(lease.CodeForbidden)
		f.Metadata = map[string]string{
			identityName:   validUTF8(forbidden.Identity),
			permissionName: validUTF8(forbidden.Permission),
			keyName:        validUTF8(forbidden.Key),
			prefixName:     strconv.FormatBool(forbidden.Prefix),
			ownerName:      validUTF8(forbidden.Owner),
		}
	case errors.As(err, &inUse):
		f.Reason = string(lease.CodeKeyInUse)
		f.Metadata = map[string]string{keyName: validUTF8(inUse.Key), problemName: validUTF8(inUse.Problem)}
	case errors.As(err, &restoring):
		f.Reason = string(lease.CodeRestoring)
		f.Metadata = map[string]string{
			keyName:    validUTF8(restoring.Key),
			remainName: strconv.FormatInt(millisUp(restoring.Remaining), 10),
		}
	case errors.As(err, &initRejected):
		f.Reason = string(lease.CodeInitRejected)
		f.Metadata = map[string]string{problemName: validUTF8(initRejected.Problem)}
	case errors.As(err, &restoreRejected):
		f.Reason = string(lease.CodeRestoreRejected)
		f.Metadata = map[string]string{problemName: validUTF8(restoreRejected.Problem)}
	case errors.As(err, &unsupported):
		f.Reason = string(lease.CodeNotSupported)
		f.Metadata = map[string]string{
			featureName: validUTF8(unsupported.Feature),
			membersName: strings.Join(unsupported.Members, ","),
		}
	case errors.As(err, &wrongCluster):
		f.Reason = string(lease.CodeWrongCluster)
		f.Metadata = map[string]string{
			expectedName:  validUTF8(wrongCluster.Expected),
			actualName:    validUTF8(wrongCluster.Actual),
			successorName: strconv.FormatBool(wrongCluster.Successor),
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

// FailureFromProto is the inverse of [FailureToProto]. It never returns nil. If the reason is unknown, or a
// case cannot parse its details, it reaches the last line, where effect selects the code.
func FailureFromProto(f *leasepb.Failure, effect Effect) error {
	switch lease.Code(f.GetReason()) {
	case lease.CodeHeld:
		if record, remaining, err := leaseFromProto(f.GetRecord()); err == nil {
			// The position is only displayed, so clamp it instead of failing.
			queuePosition := int(min(max(f.GetQueuePosition(), 0), protocol.MaxWaitersPerKey))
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
			return &protocol.WatchTooSlowError{Last: last}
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
		return &remoteError{text: f.GetMessage(), sentinel: lease.ErrUnauthenticated}
	case lease.CodeUnavailable:
		if f.GetMetadata()[initName] == "false" {
			return &remoteError{text: f.GetMessage(), sentinel: errors.Join(lease.ErrUnavailable, ErrUninitialized)}
		}
		return &remoteError{text: f.GetMessage(), sentinel: lease.ErrUnavailable}
	case lease.CodeOutcomeUnknown:
		return &remoteError{text: f.GetMessage(), sentinel: effect.unexplained()} // for a read, only "unavailable"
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
	m := map[string]string{resourceName: validUTF8(e.Resource), limitName: strconv.FormatUint(e.Limit, 10)}
	if e.Key != "" {
		m[keyName] = validUTF8(e.Key)
	}
	if e.Quota != "" {
		m[quotaName] = validUTF8(string(e.Quota))
	}
	if e.RetryAfter > 0 {
		m[retryName] = strconv.FormatInt(millisUp(e.RetryAfter), 10)
	}
	return m
}

func positionToMetadata(p lease.Position) map[string]string {
	return map[string]string{clusterName: validUTF8(p.ClusterID), indexName: strconv.FormatUint(p.Index, 10)}
}

func positionFromMetadata(m map[string]string) (p lease.Position, ok bool) {
	index, err := strconv.ParseUint(m[indexName], 10, 64)
	return lease.Position{ClusterID: m[clusterName], Index: index}, err == nil
}

// remoteError has the text of the server's error, and matches a sentinel such as [lease.ErrUnavailable] in
// errors.Is.
type remoteError struct {
	text     string
	sentinel error
}

func (e *remoteError) Error() string { return e.text }
func (e *remoteError) Unwrap() error { return e.sentinel }

// IsServerError reports whether an UNAVAILABLE or OUTCOME_UNKNOWN error returned by [FromCall] came
// from a server, as opposed to the transport.
func IsServerError(err error) bool {
	_, ok := errors.AsType[*remoteError](err)
	return ok
}

// validUTF8 replaces invalid UTF-8, which protobuf cannot encode in a string.
func validUTF8(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }
