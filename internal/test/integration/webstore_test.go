package integration_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// webStore is a [lease.Store] and a [lease.Watcher] on the HTTP interface of one node, made of
// net/http and encoding/json only, as a program in another language would be. It retries only
// waits, and watches that have not begun.
type webStore struct {
	base   string // URL
	client *http.Client
}

var (
	_ lease.Store   = webStore{}
	_ lease.Watcher = webStore{}
)

// webLease has the fields of an answer about one key, and of a record.
type webLease struct {
	Key              string            `json:"key"`
	Owner            string            `json:"owner"`
	Epoch            uint64            `json:"epoch,string"`
	LeaseUntilMS     int64             `json:"lease_until_ms"`
	RemainingMS      int64             `json:"remaining_ms"`
	ForgottenAtEpoch uint64            `json:"forgotten_at_epoch,string"`
	Evicted          bool              `json:"evicted"`
	Attributes       map[string]string `json:"attributes"`
	NowMS            int64             `json:"now_ms"`
	Changed          bool              `json:"changed"`
}

func (l webLease) record() lease.Record {
	r := lease.Record{Key: l.Key, Owner: l.Owner, Epoch: l.Epoch, LeaseUntil: lease.InstantFromMillis(l.LeaseUntilMS), ForgottenAtEpoch: l.ForgottenAtEpoch, Evicted: l.Evicted}
	if len(l.Attributes) > 0 {
		r.Attributes = l.Attributes
	}
	return r
}

func (l webLease) result() lease.Result {
	return lease.Result{Record: l.record(), Now: lease.InstantFromMillis(l.NowMS), Remaining: time.Duration(l.RemainingMS) * time.Millisecond, Changed: l.Changed}
}

type webFailure struct {
	Reason   string            `json:"reason"`
	Message  string            `json:"message"`
	Record   *webLease         `json:"record"`
	Metadata map[string]string `json:"metadata"`
	Place    int64             `json:"queue_position"`
}

// err returns the error of package lease. That it can be made shows that nothing is missing.
func (f webFailure) err(effect wire.Effect) error {
	if field := f.Metadata["field"]; field != "" {
		f.Metadata["field"] = strings.TrimSuffix(field, "_ms") // as package lease calls it
	}
	failure := &leasepb.Failure{Reason: f.Reason, Message: f.Message, Metadata: f.Metadata}
	if f.Record != nil {
		failure.Rejection = &leasepb.Rejection{Record: wire.RecordToProto(f.Record.record()), RemainingMs: f.Record.RemainingMS, QueuePosition: f.Place}
	}
	return wire.FailureFromProto(failure, effect)
}

// call makes a request, and decodes the answer into result.
func (s webStore) call(ctx context.Context, effect wire.Effect, method, path, body string, result any) error {
	request, err := http.NewRequestWithContext(ctx, method, s.base+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	answer, err := s.client.Do(request)
	if err != nil {
		return wire.FromCall(err, effect)
	}
	defer answer.Body.Close()
	data, err := io.ReadAll(answer.Body)
	if err != nil {
		return wire.FromCall(err, effect)
	}
	if answer.StatusCode != http.StatusOK {
		return failureIn(data, effect)
	}
	return json.Unmarshal(data, result)
}

func failureIn(data []byte, effect wire.Effect) error {
	var failed struct{ Error webFailure }
	decoder := json.NewDecoder(bytes.NewReader(data))
	if err := decoder.Decode(&failed); err != nil {
		return fmt.Errorf("%q is no failure: %w", data, err)
	}
	return failed.Error.err(effect)
}

func (s webStore) mutate(ctx context.Context, path string, f fields) (lease.Result, error) {
	var l webLease
	err := s.call(ctx, wire.Mutates, http.MethodPost, path, f.json(), &l)
	return l.result(), err
}

// millis returns d for a request, which has whole milliseconds.
func millis(d time.Duration) (int64, error) {
	if d%time.Millisecond != 0 {
		return 0, &lease.InvalidError{Field: "ttl", Problem: fmt.Sprintf("is %v", d), Limit: "whole milliseconds"}
	}
	return d.Milliseconds(), nil
}

// countedFrom returns the answer to a request that was sent at that time of clock.
func countedFrom(a lease.Result, err error, clock lease.Clock, sentAt time.Duration) (lease.Result, error) {
	if err == nil && clock != nil {
		a.SentAt = sentAt
	}
	return a, err
}

func reading(clock lease.Clock) time.Duration {
	if clock == nil {
		return 0
	}
	return clock.Monotonic()
}

func (s webStore) Acquire(ctx context.Context, r lease.AcquireRequest) (lease.Result, error) {
	if r.Wait != 0 {
		return s.wait(ctx, r)
	}
	ttl, err := millis(r.TTL)
	if err != nil {
		return lease.Result{}, err
	}
	sentAt := reading(r.Clock)
	a, err := s.mutate(ctx, "/v1/acquire", fields{"key": r.Key, "owner": r.Owner, "ttl_ms": ttl, "request_id": r.RequestID, "attributes": r.Attributes})
	return countedFrom(a, err, r.Clock, sentAt)
}

func renewal(r lease.RenewRequest) (fields, error) {
	ttl, err := millis(r.TTL)
	return fields{"key": r.Key, "owner": r.Owner, "epoch": r.Epoch, "ttl_ms": ttl}, err
}

func (s webStore) Renew(ctx context.Context, r lease.RenewRequest) (lease.Result, error) {
	f, err := renewal(r)
	if err != nil {
		return lease.Result{}, err
	}
	sentAt := reading(r.Clock)
	a, err := s.mutate(ctx, "/v1/renew", f)
	return countedFrom(a, err, r.Clock, sentAt)
}

// batch sends the valid requests, and returns the outcomes in the places of the others' errors.
func (s webStore) batch(ctx context.Context, path, name string, all []fields, outcomes []lease.Outcome) ([]lease.Outcome, error) {
	var valid []fields
	for i, f := range all {
		if outcomes[i].Err == nil {
			valid = append(valid, f)
		}
	}
	var response struct {
		Results []struct {
			Lease   *webLease   `json:"lease"`
			Error   *webFailure `json:"error"`
			Changed bool        `json:"changed"`
			NowMS   int64       `json:"now_ms"`
		} `json:"results"`
	}
	if err := s.call(ctx, wire.Mutates, http.MethodPost, path, fields{name: valid}.json(), &response); err != nil {
		return nil, err
	}
	next := 0
	for i := range outcomes {
		if outcomes[i].Err != nil {
			continue
		}
		if next == len(response.Results) {
			return nil, errors.New("too few results")
		}
		result := response.Results[next]
		next++
		if result.Error != nil {
			outcomes[i].Err = result.Error.err(wire.Mutates)
			continue
		}
		result.Lease.Changed, result.Lease.NowMS = result.Changed, result.NowMS
		outcomes[i].Result = result.Lease.result()
	}
	return outcomes, nil
}

func (s webStore) BatchRenew(ctx context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
	all, outcomes, sentAt := make([]fields, len(reqs)), make([]lease.Outcome, len(reqs)), make([]time.Duration, len(reqs))
	for i, r := range reqs {
		all[i], outcomes[i].Err = renewal(r)
		sentAt[i] = reading(r.Clock)
	}
	outcomes, err := s.batch(ctx, "/v1/renew-batch", "renewals", all, outcomes)
	for i := range outcomes {
		outcomes[i].Result, outcomes[i].Err = countedFrom(outcomes[i].Result, outcomes[i].Err, reqs[i].Clock, sentAt[i])
	}
	return outcomes, err
}

func release(r lease.ReleaseRequest) fields {
	return fields{"key": r.Key, "owner": r.Owner, "epoch": r.Epoch, "to": r.To, "keep_ms": r.Keep.Milliseconds()}
}

func (s webStore) Release(ctx context.Context, r lease.ReleaseRequest) (lease.Result, error) {
	return s.mutate(ctx, "/v1/release", release(r))
}

func (s webStore) BatchRelease(ctx context.Context, reqs []lease.ReleaseRequest) ([]lease.Outcome, error) {
	all := make([]fields, len(reqs))
	for i, r := range reqs {
		all[i] = release(r)
	}
	return s.batch(ctx, "/v1/release-batch", "releases", all, make([]lease.Outcome, len(reqs)))
}

func (s webStore) Forget(ctx context.Context, r lease.ForgetRequest) (lease.Result, error) {
	return s.mutate(ctx, "/v1/forget", fields{"key": r.Key, "owner": r.Owner, "epoch": r.Epoch})
}

func (s webStore) read(ctx context.Context, path string, query url.Values, result any) error {
	return s.call(ctx, wire.Reads, http.MethodGet, path+"?"+query.Encode(), "", result)
}

// page returns the parameters that all pages have.
func page(consistency lease.Consistency, size int, token string) url.Values {
	return url.Values{"stale": {strconv.FormatBool(consistency == lease.Stale)}, "page_size": {strconv.Itoa(size)}, "page_token": {token}}
}

func (s webStore) Get(ctx context.Context, r lease.GetRequest) (lease.Result, error) {
	var l webLease
	err := s.read(ctx, "/v1/lease", url.Values{"key": {r.Key}, "stale": {strconv.FormatBool(r.Consistency == lease.Stale)}}, &l)
	return l.result(), err
}

func (s webStore) List(ctx context.Context, r lease.ListRequest) (lease.ListPage, error) {
	query := page(r.Consistency, r.PageSize, r.PageToken)
	query.Set("prefix", r.Prefix)
	query.Set("held_only", strconv.FormatBool(r.Selection == lease.HeldOnly))
	var response struct {
		Leases        []webLease `json:"leases"`
		NowMS         int64      `json:"now_ms"`
		NextPageToken string     `json:"next_page_token"`
	}
	err := s.read(ctx, "/v1/leases", query, &response)
	result := lease.ListPage{Now: lease.InstantFromMillis(response.NowMS), NextPageToken: response.NextPageToken}
	for _, l := range response.Leases {
		l.NowMS = response.NowMS
		result.Results = append(result.Results, l.result())
	}
	return result, err
}

func (s webStore) History(ctx context.Context, r lease.HistoryRequest) (lease.HistoryPage, error) {
	query := page(r.Consistency, r.PageSize, r.PageToken)
	query.Set("key", r.Key)
	query.Set("prefix", r.Prefix)
	query.Set("from_index", strconv.FormatUint(r.FromIndex, 10))
	var response struct {
		Entries []struct {
			Index    uint64    `json:"index,string"`
			Op       string    `json:"op"`
			Key      string    `json:"key"`
			Owner    string    `json:"owner"`
			Epoch    uint64    `json:"epoch,string"`
			AtMS     int64     `json:"at_ms"`
			WallTime time.Time `json:"wall_time"`
			By       string    `json:"by"`
		} `json:"entries"`
		NextPageToken string `json:"next_page_token"`
	}
	err := s.read(ctx, "/v1/history", query, &response)
	ops := []lease.Op{lease.OpAcquire, lease.OpRenew, lease.OpRelease, lease.OpForget, lease.OpEvict, lease.OpRetire, lease.OpRestore}
	result := lease.HistoryPage{NextPageToken: response.NextPageToken}
	for _, e := range response.Entries {
		op := slices.IndexFunc(ops, func(op lease.Op) bool { return op.String() == e.Op })
		result.Entries = append(result.Entries, lease.HistoryEntry{Index: e.Index, Op: ops[op], Key: e.Key, Owner: e.Owner, Epoch: e.Epoch, By: e.By, At: lease.InstantFromMillis(e.AtMS), Wall: e.WallTime})
	}
	return result, err
}
