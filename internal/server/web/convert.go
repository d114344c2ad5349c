package web

import (
	"math"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/server/webpb"
)

// These conversions do not validate. The gRPC handlers do that.

func attributesFromWeb(attributes map[string]string) []*leasepb.Attribute {
	list := make([]*leasepb.Attribute, 0, len(attributes))
	for name, value := range attributes {
		list = append(list, &leasepb.Attribute{Name: []byte(name), Value: []byte(value)})
	}
	return list
}

func attributesToWeb(list []*leasepb.Attribute) map[string]string {
	attributes := make(map[string]string, len(list))
	for _, a := range list {
		attributes[string(a.GetName())] = string(a.GetValue())
	}
	return attributes
}

func leaseToWeb(r *leasepb.Record, remainingMS int64) *webpb.Lease {
	return &webpb.Lease{
		Key: string(r.GetKey()), Owner: string(r.GetOwner()), Epoch: r.GetEpoch(), LeaseUntilMs: float64(r.GetLeaseUntilMs()), Session: r.GetSession(),
		RemainingMs: durationToWeb(remainingMS), ForgottenAtEpoch: r.GetForgottenAtEpoch(), Evicted: r.GetEvicted(), Attributes: attributesToWeb(r.GetAttributes()),
	}
}

func recordToWeb(r *leasepb.Record) *webpb.Record {
	return &webpb.Record{
		Key: string(r.GetKey()), Owner: string(r.GetOwner()), Epoch: r.GetEpoch(), LeaseUntilMs: float64(r.GetLeaseUntilMs()), Session: r.GetSession(),
		ForgottenAtEpoch: r.GetForgottenAtEpoch(), Evicted: r.GetEvicted(), Attributes: attributesToWeb(r.GetAttributes()),
	}
}

// durationToWeb narrows a duration, which never exceeds a day.
func durationToWeb(ms int64) int32 { return int32(min(ms, math.MaxInt32)) }

func leaderToWeb(l *leasepb.Leader) *webpb.Leader {
	if l == nil {
		return nil
	}
	return &webpb.Leader{Id: l.GetId(), ApiAddr: l.GetApiAddr()}
}

// keyResponse is the response to an operation on one key.
type keyResponse interface {
	GetResult() *leasepb.Result
	GetLeader() *leasepb.Leader
}

func resultToWeb(response keyResponse, err error) (*webpb.Result, error) {
	if err != nil {
		return nil, err
	}
	a := response.GetResult()
	l := leaseToWeb(a.GetRecord(), a.GetRemainingMs())
	return &webpb.Result{
		Key: l.Key, Owner: l.Owner, Epoch: l.Epoch, LeaseUntilMs: l.LeaseUntilMs, RemainingMs: l.RemainingMs,
		ForgottenAtEpoch: l.ForgottenAtEpoch, Evicted: l.Evicted, Attributes: l.Attributes, Session: l.Session,
		NowMs: float64(a.GetNowMs()), Changed: a.GetChanged(), Leader: leaderToWeb(response.GetLeader()),
	}, nil
}

// batchResponse is the response to a batch.
type batchResponse interface {
	GetResults() []*leasepb.MutationResult
	GetLeader() *leasepb.Leader
}

func batchToWeb(response batchResponse, err error) (*webpb.BatchResponse, error) {
	if err != nil {
		return nil, err
	}
	results := make([]*webpb.BatchResult, len(response.GetResults()))
	for i, r := range response.GetResults() {
		if f := r.GetFailure(); f != nil {
			results[i] = &webpb.BatchResult{Result: &webpb.BatchResult_Error{Error: failureToWeb(f)}}
			continue
		}
		a := r.GetResult()
		results[i] = &webpb.BatchResult{Result: &webpb.BatchResult_Lease{Lease: leaseToWeb(a.GetRecord(), a.GetRemainingMs())}, Changed: a.GetChanged(), NowMs: float64(a.GetNowMs())}
	}
	return &webpb.BatchResponse{Results: results, Leader: leaderToWeb(response.GetLeader())}, nil
}

func consistencyOf(stale bool) leasepb.Consistency {
	if stale {
		return leasepb.Consistency_CONSISTENCY_STALE
	}
	return leasepb.Consistency_CONSISTENCY_LINEARIZABLE
}

// wallTime formats a wall-clock time, or returns "" if it is unknown.
func wallTime(ms int64) string {
	if ms == 0 {
		return ""
	}
	return time.UnixMilli(ms).UTC().Format("2006-01-02T15:04:05.000Z07:00")
}
