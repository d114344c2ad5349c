package wire

import (
	"context"
	"errors"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/protoadapt"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/lease"
)

// This file converts errors to gRPC statuses on the server ([StatusOf]), and back on the client ([FromCall]). A
// status can have these details:
//
//	ErrorInfo  the lease error code and the error's fields; it shows that a leasenode server has responded
//	RetryInfo  how long to wait before a retry
//	Rejection  the current lease, if the key is held or the caller has lost it
//	Leader     the node to call next time

// Domain is the domain of the ErrorInfo in every failure of a leasenode server.
const Domain = "leasenode"

// StatusOf converts err to a status, with a Leader detail if leader is known.
//
// An error of package lease gets an ErrorInfo with its code as the reason. A status that already
// has one, such as the response to a forwarded call, is returned unchanged. Other errors get no
// ErrorInfo: context and stream errors retain their gRPC code, and the rest are INTERNAL.
func StatusOf(err error, leader Leader) *status.Status {
	if err == nil {
		return status.New(codes.OK, "")
	}
	if st, ok := status.FromError(err); ok && infoOf(st) != nil {
		return st
	}

	f := FailureToProto(err)
	var details []protoadapt.MessageV1
	if f.GetReason() != "" {
		details = append(details, &errdetails.ErrorInfo{
			Reason:   f.GetReason(),
			Domain:   Domain,
			Metadata: f.GetMetadata(),
		})
	}

	if delay := RetryAfter(f.GetMetadata()); delay > 0 {
		details = append(details, &errdetails.RetryInfo{RetryDelay: durationpb.New(delay)})
	}
	if f.GetRecord() != nil {
		details = append(details, &leasepb.Rejection{Record: f.GetRecord(), QueuePosition: f.GetQueuePosition()})
	}

	if l := LeaderToProto(leader); l != nil {
		details = append(details, l)
	}
	st := status.New(grpcCode(err, lease.Code(f.GetReason())), f.GetMessage())
	detailed, err := st.WithDetails(details...)
	if err != nil { // only if the leader's name is not valid UTF-8
		return st
	}
	return detailed
}

// grpcCode returns the gRPC code for err, whose lease error code is reason, or "" if it has none.
func grpcCode(err error, reason lease.Code) codes.Code {
	switch reason {
	case lease.CodeHeld, lease.CodeNotWaiting, lease.CodeMemberRejected, lease.CodeKeyInUse, lease.CodeRestoring,
		lease.CodeRestoreRejected, lease.CodeInitRejected, lease.CodeNotSupported, lease.CodeWrongCluster:
		return codes.FailedPrecondition
	case lease.CodeLost, lease.CodeSessionLost, lease.CodeWatchTooSlow:
		return codes.Aborted
	case lease.CodeCompacted:
		return codes.OutOfRange
	case lease.CodeUnavailable, lease.CodeOutcomeUnknown:
		return codes.Unavailable
	case lease.CodeUnauthenticated:
		return codes.Unauthenticated
	case lease.CodeForbidden:
		return codes.PermissionDenied
	case lease.CodeInvalid:
		return codes.InvalidArgument
	case lease.CodeExhausted:
		return codes.ResourceExhausted
	}
	switch {
	case errors.Is(err, context.Canceled):
		return codes.Canceled
	case errors.Is(err, context.DeadlineExceeded):
		return codes.DeadlineExceeded
	}
	// Keep the code of gRPC's own stream errors, such as Canceled when the client has ended the stream.
	switch code := status.Code(err); code {
	case codes.Canceled, codes.DeadlineExceeded, codes.Unavailable, codes.ResourceExhausted:
		return code
	default:
		return codes.Internal
	}
}

// FromCall converts the error of a gRPC call to an error of package lease. It returns nil, and
// errors that already have a lease code, unchanged.
//
// An error without a leasenode ErrorInfo, such as a broken connection, becomes [lease.ErrOutcomeUnknown] if effect is
// [Mutates]. For a read, or if it is marked by [Unsent], it becomes [lease.ErrUnavailable]. The result wraps its cause,
// including context.Canceled and context.DeadlineExceeded.
func FromCall(err error, effect Effect) error {
	if err == nil || lease.CodeOf(err) != "" {
		return err
	}
	st := status.Convert(err)
	if info := infoOf(st); info != nil {
		f := &leasepb.Failure{Reason: info.GetReason(), Message: st.Message(), Metadata: info.GetMetadata()}
		rejection, _ := detailOf[*leasepb.Rejection](st)
		f.Record = rejection.GetRecord()
		f.QueuePosition = rejection.GetQueuePosition()
		return FailureFromProto(f, effect)
	}

	meaning := effect.unexplained()
	if isUnsent(err) {
		meaning = lease.ErrUnavailable
	}

	causes := []error{meaning, err}
	if cause := contextError(st); cause != nil {
		causes = append(causes, cause)
	}
	return &transportError{text: transportText(meaning, effect, st.Message()), causes: causes}
}

func contextError(st *status.Status) error {
	switch st.Code() {
	case codes.Canceled:
		return context.Canceled
	case codes.DeadlineExceeded:
		return context.DeadlineExceeded
	default:
		return nil
	}
}

// IsServerStatus reports whether err is a gRPC status from a leasenode server, as opposed to a
// transport error.
func IsServerStatus(err error) bool {
	st, ok := status.FromError(err)
	return ok && infoOf(st) != nil
}

// LeaderOf returns the Leader detail of a gRPC error, or the zero value.
func LeaderOf(err error) Leader {
	p, _ := detailOf[*leasepb.Leader](status.Convert(err))
	return LeaderFromProto(p)
}

// infoOf returns the ErrorInfo of st if it is from a leasenode server, and otherwise nil.
func infoOf(st *status.Status) *errdetails.ErrorInfo {
	info, ok := detailOf[*errdetails.ErrorInfo](st)
	if !ok || info.GetDomain() != Domain {
		return nil
	}
	return info
}

func detailOf[M any](st *status.Status) (detail M, ok bool) {
	for _, d := range st.Details() {
		if m, is := d.(M); is {
			return m, true
		}
	}
	return detail, false
}
