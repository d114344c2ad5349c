package wire

import (
	"cmp"
	"fmt"
	"math"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file converts records, times and durations. A record is what the cluster stores about a key. Three
// protobuf messages have the fields of a record: Record has only those, Lease adds the remaining time, and
// Result adds the details of a response.

// RecordToProto converts r. The result shares the attributes of r, and the end of the lease is
// rounded down to milliseconds.
func RecordToProto(r lease.Record) *leasepb.Record {
	return &leasepb.Record{
		Key:              r.Key,
		Owner:            r.Owner,
		Epoch:            r.Epoch,
		LeaseUntilMs:     float64(r.LeaseUntil.Millis()),
		ForgottenAtEpoch: r.ForgottenAtEpoch,
		Attributes:       r.Attributes,
		Evicted:          r.Evicted,
		Session:          uint64(r.Session),
	}
}

func leaseToProto(r lease.Record, remainingMs int64) *leasepb.Lease {
	return &leasepb.Lease{
		Key:              r.Key,
		Owner:            r.Owner,
		Epoch:            r.Epoch,
		LeaseUntilMs:     float64(r.LeaseUntil.Millis()),
		RemainingMs:      clampMillis(remainingMs),
		ForgottenAtEpoch: r.ForgottenAtEpoch,
		Attributes:       r.Attributes,
		Evicted:          r.Evicted,
		Session:          uint64(r.Session),
	}
}

// recordMessage is a Record, Lease or Result.
type recordMessage interface {
	GetKey() string
	GetOwner() string
	GetEpoch() uint64
	GetLeaseUntilMs() float64
	GetForgottenAtEpoch() uint64
	GetAttributes() map[string]string
	GetEvicted() bool
	GetSession() uint64
}

// leaseMessage is a Lease or Result.
type leaseMessage interface {
	recordMessage
	GetRemainingMs() int32
}

func leaseFromProto(p leaseMessage) (lease.Record, time.Duration, error) {
	record, recordErr := RecordFromProto(p)
	remaining, remainingErr := remainingFromProto(int64(p.GetRemainingMs()))
	return record, remaining, cmp.Or(recordErr, remainingErr)
}

// RecordFromProto is the inverse of [RecordToProto]. A missing record, or an instant outside
// the range of the cluster clock, is an error.
func RecordFromProto(p recordMessage) (lease.Record, error) {
	if p.GetKey() == "" {
		return lease.Record{}, fmt.Errorf("the record is missing")
	}
	until, err := instantFromProto("lease_until_ms", p.GetLeaseUntilMs())
	if err != nil {
		return lease.Record{}, err
	}

	return lease.Record{
		Key:              p.GetKey(),
		Owner:            p.GetOwner(),
		Epoch:            p.GetEpoch(),
		LeaseUntil:       until,
		ForgottenAtEpoch: p.GetForgottenAtEpoch(),
		Attributes:       p.GetAttributes(),
		Evicted:          p.GetEvicted(),
		Session:          lease.SessionID(p.GetSession()),
	}, nil
}

// maxMillis is the largest number of milliseconds that fits in nanoseconds.
const maxMillis = math.MaxInt64 / int64(time.Millisecond)

// instantFromProto converts a time on the cluster clock. field names it in the error.
func instantFromProto(field string, ms float64) (lease.Instant, error) {
	if math.IsNaN(ms) || math.Abs(ms) > float64(maxMillis) {
		return 0, fmt.Errorf("%s %v is outside the range of the cluster clock", field, ms)
	}
	return protocol.InstantFromMillis(int64(ms)), nil
}

func remainingFromProto(ms int64) (time.Duration, error) {
	if ms < 0 || ms > maxMillis {
		return 0, fmt.Errorf("remaining_ms %d is not a valid duration", ms)
	}
	return time.Duration(ms) * time.Millisecond, nil
}

func millisDown(d time.Duration) int64 { return d.Milliseconds() }

func millisUp(d time.Duration) int64 {
	ms := d.Milliseconds()
	if d > time.Duration(ms)*time.Millisecond {
		ms++
	}
	return ms
}

// clampMillis converts a TTL or a wait to the int32 of the protocol. It clamps instead of wrapping around, so
// that a value that is too large stays invalid. Do not use it for a duration that may validly exceed 24 days,
// such as the pause after a restore.
func clampMillis(ms int64) int32 { return int32(min(max(ms, math.MinInt32), math.MaxInt32)) }

// wallToProto formats a wall-clock time, or returns "" if it is unknown.
func wallToProto(wall time.Time) string {
	if wall.IsZero() || wall.UnixMilli() == 0 {
		return ""
	}
	return wall.UTC().Format("2006-01-02T15:04:05.000Z07:00")
}

// wallFromProto returns the zero time if text is empty or malformed, because it is only displayed.
func wallFromProto(text string) time.Time {
	wall, _ := time.Parse(time.RFC3339, text)
	return wall.UTC()
}
