package wire_test

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

var leader = wire.Leader{ID: "n2", APIAddr: "127.0.0.1:7202"}

// overTheWire returns err as a client receives it.
func overTheWire(err error) error {
	data, merr := proto.Marshal(wire.StatusOf(err, leader).Proto())
	if merr != nil {
		panic(merr)
	}
	decoded := wire.StatusOf(nil, wire.Leader{}).Proto()
	if merr := proto.Unmarshal(data, decoded); merr != nil {
		panic(merr)
	}
	return status.ErrorProto(decoded)
}

func TestTypedErrorsRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		want := typedErrors().Draw(t, "error")
		failed := overTheWire(fmt.Errorf("while serving: %w", want))
		if got := wire.FromCall(failed, wire.Mutates); !reflect.DeepEqual(want, got) {
			t.Fatalf("sent %#v\ngot  %#v", want, got)
		}
		if !wire.IsServerStatus(failed) || wire.LeaderOf(failed) != leader {
			t.Fatalf("%v has no reason or no leader hint", failed)
		}
		got := wire.FailureFromProto(roundTrip(t, wire.FailureToProto(want)), wire.Mutates)
		if !reflect.DeepEqual(want, got) {
			t.Fatalf("inside a response: sent %#v\ngot  %#v", want, got)
		}
	})
}

func TestSentinelErrorsRoundTrip(t *testing.T) {
	for _, c := range []struct {
		err, want error
		effect    wire.Effect
	}{
		{err: lease.ErrUnavailable, effect: wire.Mutates, want: lease.ErrUnavailable},
		{err: lease.ErrUnavailable, effect: wire.Reads, want: lease.ErrUnavailable},
		{err: lease.ErrOutcomeUnknown, effect: wire.Mutates, want: lease.ErrOutcomeUnknown},
		{err: lease.ErrOutcomeUnknown, effect: wire.Reads, want: lease.ErrUnavailable},
		{
			err:    fmt.Errorf("%w: %w", lease.ErrUnavailable, lease.ErrOutcomeUnknown),
			effect: wire.Mutates,
			want:   lease.ErrOutcomeUnknown,
		},
		{
			err:    fmt.Errorf("%w: %w", &lease.HeldError{}, lease.ErrOutcomeUnknown),
			effect: wire.Mutates,
			want:   lease.ErrOutcomeUnknown,
		},
		{
			err:    fmt.Errorf("%w: %w", lease.ErrUnavailable, context.DeadlineExceeded),
			effect: wire.Mutates,
			want:   lease.ErrUnavailable,
		},
	} {
		sentErr := fmt.Errorf("acquire %q: %w", "k", c.err)
		failed := overTheWire(sentErr)
		for _, got := range []error{
			wire.FromCall(failed, c.effect),
			wire.FailureFromProto(wire.FailureToProto(sentErr), c.effect),
		} {
			if !errors.Is(got, c.want) || lease.CodeOf(got) != lease.CodeOf(c.want) || got.Error() != sentErr.Error() {
				t.Errorf("sent %v, got %v, want %v with the same text", sentErr, got, c.want)
			}
		}
		if got := status.Code(failed); got != codes.Unavailable {
			t.Errorf("%v has code %v, want %v", sentErr, got, codes.Unavailable)
		}
	}
}

func TestStatusCodes(t *testing.T) {
	for err, want := range map[error]codes.Code{
		&lease.HeldError{}:       codes.FailedPrecondition,
		&lease.LostError{}:       codes.Aborted,
		&lease.InvalidError{}:    codes.InvalidArgument,
		&lease.ExhaustedError{}:  codes.ResourceExhausted,
		&lease.NotWaitingError{}: codes.FailedPrecondition,
		lease.ErrUnavailable:     codes.Unavailable,
		lease.ErrOutcomeUnknown:  codes.Unavailable,
		context.Canceled:         codes.Canceled,
		context.DeadlineExceeded: codes.DeadlineExceeded,
		errors.New("a bug"):      codes.Internal,
		// gRPC's error for a stream that its client canceled
		status.Error(codes.Canceled, "context canceled"):                            codes.Canceled,
		fmt.Errorf("receive: %w", status.Error(codes.Canceled, "context canceled")): codes.Canceled,
		status.Error(codes.Unimplemented, "unknown"):                                codes.Internal,
	} {
		if got := wire.StatusOf(err, wire.Leader{}).Code(); got != want {
			t.Errorf("%v has code %v, want %v", err, got, want)
		}
	}
	if got := wire.StatusOf(nil, leader).Code(); got != codes.OK {
		t.Errorf("success has code %v, want OK", got)
	}
}

// If a failure is not from a leasenode server, or is malformed, a mutation may have been applied.
func TestStatusWithoutReasonIsConservative(t *testing.T) {
	foreign, err := status.New(codes.Aborted, "not ours").WithDetails(&leasepb.Leader{Id: "n1"})
	require.NoError(t, err)
	for _, failed := range []error{
		status.Error(codes.Unavailable, "connection reset"),
		status.Error(codes.Internal, "a bug"),
		status.Error(codes.ResourceExhausted, "from a proxy"),
		foreign.Err(),
		overTheWire(errors.New("a bug")),
		errors.New("no status at all"),
	} {
		if wire.IsServerStatus(failed) {
			t.Errorf("%v is treated as a leasenode status", failed)
		}

		ofMutation := wire.FromCall(failed, wire.Mutates)
		assert.ErrorIs(t, ofMutation, lease.ErrOutcomeUnknown)
		assert.NotErrorIs(t, ofMutation, lease.ErrUnavailable)
		assert.ErrorIs(t, ofMutation, failed, "the cause is kept")

		ofRead := wire.FromCall(failed, wire.Reads)
		assert.ErrorIs(t, ofRead, lease.ErrUnavailable)
		assert.NotErrorIs(t, ofRead, lease.ErrOutcomeUnknown)
	}
	for _, f := range []*leasepb.Failure{
		nil,
		{},
		{Reason: "OF_A_NEWER_SERVER"},
		{Reason: "LEASE_HELD"},
		{Reason: "LEASE_LOST"},
		{Reason: "EXHAUSTED"},
		{Reason: "LEASE_LOST", Record: &leasepb.Lease{Key: "k", RemainingMs: -1}},
	} {
		if got := wire.FailureFromProto(f, wire.Mutates); !errors.Is(got, lease.ErrOutcomeUnknown) {
			t.Errorf("FailureFromProto(%v) = %v, want ErrOutcomeUnknown", f, got)
		}
	}
}

func TestContextErrorsArePreserved(t *testing.T) {
	for failed, want := range map[error]error{
		status.Error(codes.Canceled, "gave up"):          context.Canceled,
		status.Error(codes.DeadlineExceeded, "too late"): context.DeadlineExceeded,
		context.DeadlineExceeded:                         context.DeadlineExceeded,
	} {
		for effect, is := range map[wire.Effect]error{
			wire.Mutates: lease.ErrOutcomeUnknown,
			wire.Reads:   lease.ErrUnavailable,
		} {
			if got := wire.FromCall(failed, effect); !errors.Is(got, want) || !errors.Is(got, is) {
				t.Errorf("FromCall(%v) = %v, want %v and %v", failed, got, want, is)
			}
		}
	}
}

func TestForwardedStatusIsUnchanged(t *testing.T) {
	failed := overTheWire(&lease.HeldError{Record: lease.Record{Key: "k", Owner: "o", Epoch: 3}})
	got := wire.StatusOf(failed, wire.Leader{ID: "n9"})
	if !proto.Equal(got.Proto(), status.Convert(failed).Proto()) {
		t.Errorf("StatusOf(%v) = %v, want it unchanged", failed, got)
	}
}

func TestStatusWithInvalidUTF8IsSent(t *testing.T) {
	failed := overTheWire(&lease.ExhaustedError{Resource: "epochs", Limit: 5, Key: "\xff"})
	var exhausted *lease.ExhaustedError
	err := wire.FromCall(failed, wire.Mutates)
	require.ErrorAs(t, err, &exhausted)
	assert.EqualValues(t, 5, exhausted.Limit)
	assert.NotContains(t, err.Error(), "\xff")
}

func FuzzFromCall(f *testing.F) {
	seed, _ := proto.Marshal(wire.StatusOf(&lease.LostError{Record: lease.Record{Key: "k"}}, leader).Proto())
	f.Add(seed)
	f.Fuzz(func(t *testing.T, data []byte) {
		p := wire.StatusOf(nil, wire.Leader{}).Proto()
		if proto.Unmarshal(data, p) != nil || p.GetCode() == 0 {
			return
		}
		if got := wire.FromCall(status.ErrorProto(p), wire.Mutates); lease.CodeOf(got) == "" {
			t.Errorf("%v has no code", got)
		}
	})
}
