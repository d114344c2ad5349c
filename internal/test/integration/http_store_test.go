package integration_test

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

// webStore implements [lease.Store] and [lease.Watcher] over one node's HTTP API, as a third-party
// client would. It retries only waits, and watches that have not started.
type webStore struct {
	base   string // URL
	client *http.Client
}

var (
	_ lease.Store   = webStore{}
	_ lease.Watcher = webStore{}
)

// webLease is a record, or the response for one key.
type webLease struct {
	Key              string            `json:"key"`
	Owner            string            `json:"owner"`
	Epoch            uint64            `json:"epoch,string"`
	Session          lease.SessionID   `json:"session,string"`
	LeaseUntilMS     int64             `json:"lease_until_ms"`
	RemainingMS      int64             `json:"remaining_ms"`
	ForgottenAtEpoch uint64            `json:"forgotten_at_epoch,string"`
	Evicted          bool              `json:"evicted"`
	Attributes       map[string]string `json:"attributes"`
	NowMS            int64             `json:"now_ms"`
	Changed          bool              `json:"changed"`
}

func (l webLease) record() lease.Record {
	r := lease.Record{
		Key:              l.Key,
		Owner:            l.Owner,
		Epoch:            l.Epoch,
		LeaseUntil:       protocol.InstantFromMillis(l.LeaseUntilMS),
		ForgottenAtEpoch: l.ForgottenAtEpoch,
		Evicted:          l.Evicted,
		Session:          l.Session,
	}
	if len(l.Attributes) > 0 {
		r.Attributes = l.Attributes
	}
	return r
}

func (l webLease) result() lease.Result {
	return lease.Result{
		Record:    l.record(),
		Now:       protocol.InstantFromMillis(l.NowMS),
		Remaining: time.Duration(l.RemainingMS) * time.Millisecond,
		Changed:   l.Changed,
	}
}

type webFailure struct {
	Reason   string            `json:"reason"`
	Message  string            `json:"message"`
	Record   *webLease         `json:"record"`
	Metadata map[string]string `json:"metadata"`
	Position int64             `json:"queue_position"`
}

// err converts f to a typed error, which shows that the response has all the required fields.
func (f webFailure) err(effect wire.Effect) error {
	if field := f.Metadata["field"]; field != "" {
		f.Metadata["field"] = strings.TrimSuffix(field, "_ms") // as package lease calls it
	}
	failure := &leasepb.Failure{Reason: f.Reason, Message: f.Message, Metadata: f.Metadata}
	if f.Record != nil {
		failure.Record = wire.BatchResultToProto(f.Record.result()).GetLease()
		failure.QueuePosition = int32(f.Position)
	}
	return wire.FailureFromProto(failure, effect)
}

// call sends a request and decodes the response into result. effect says what a broken connection means: an unknown
// outcome for a mutation, and ErrUnavailable for a read.
func (s webStore) call(ctx context.Context, effect wire.Effect, method, path, body string, result any) error {
	request, err := http.NewRequestWithContext(ctx, method, s.base+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	response, err := s.client.Do(request)
	if err != nil {
		return wire.FromCall(err, effect)
	}
	defer response.Body.Close()
	data, err := io.ReadAll(response.Body)
	if err != nil {
		return wire.FromCall(err, effect)
	}
	if response.StatusCode != http.StatusOK {
		return failureIn(data, effect)
	}
	return json.Unmarshal(data, result)
}

func failureIn(data []byte, effect wire.Effect) error {
	var failed struct{ Error webFailure }
	decoder := json.NewDecoder(bytes.NewReader(data))
	if err := decoder.Decode(&failed); err != nil {
		return fmt.Errorf("decode error response %q: %w", data, err)
	}
	return failed.Error.err(effect)
}

func (s webStore) mutate(ctx context.Context, path string, f fields) (lease.Result, error) {
	var l webLease
	err := s.call(ctx, wire.Mutates, http.MethodPost, path, f.json(), &l)
	return l.result(), err
}

// millis converts d to whole milliseconds.
func millis(d time.Duration) (int64, error) {
	if d%time.Millisecond != 0 {
		return 0, &lease.InvalidError{Field: "ttl", Problem: fmt.Sprintf("is %v", d), Limit: "whole milliseconds"}
	}
	return d.Milliseconds(), nil
}

// withSentAt records when a successful request was sent, if it has a clock.
func withSentAt(a lease.Result, err error, clock lease.Clock, sentAt time.Duration) (lease.Result, error) {
	if err == nil && clock != nil {
		a.SentAt = sentAt
	}
	return a, err
}

func monotonicNow(clock lease.Clock) time.Duration {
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
	sentAt := monotonicNow(r.Clock)
	a, err := s.mutate(ctx, "/v1/acquire", fields{
		"key":        r.Key,
		"owner":      r.Owner,
		"ttl_ms":     ttl,
		"request_id": r.RequestID,
		"attributes": r.Attributes,
	})
	return withSentAt(a, err, r.Clock, sentAt)
}

func renewFields(r lease.RenewRequest) (fields, error) {
	ttl, err := millis(r.TTL)
	return fields{"key": r.Key, "owner": r.Owner, "epoch": r.Epoch, "ttl_ms": ttl, "session": uint64(r.Session)}, err
}

func (s webStore) Renew(ctx context.Context, r lease.RenewRequest) (lease.Result, error) {
	f, err := renewFields(r)
	if err != nil {
		return lease.Result{}, err
	}
	sentAt := monotonicNow(r.Clock)
	a, err := s.mutate(ctx, "/v1/renew", f)
	return withSentAt(a, err, r.Clock, sentAt)
}

// batch sends a request of the form {name: [all...]}, and stores the result of all[i] in outcomes[i]. If the caller
// could not encode an item, it has already put that error in outcomes, and batch does not send the item.
func (s webStore) batch(
	ctx context.Context,
	path, name string,
	all []fields,
	outcomes []lease.Outcome,
) ([]lease.Outcome, error) {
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
		result.Lease.Changed = result.Changed
		result.Lease.NowMS = result.NowMS
		outcomes[i].Result = result.Lease.result()
	}
	return outcomes, nil
}

func (s webStore) BatchRenew(ctx context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
	all := make([]fields, len(reqs))
	outcomes := make([]lease.Outcome, len(reqs))
	sentAt := make([]time.Duration, len(reqs))
	for i, r := range reqs {
		all[i], outcomes[i].Err = renewFields(r)
		sentAt[i] = monotonicNow(r.Clock)
	}
	outcomes, err := s.batch(ctx, "/v1/renew-batch", "renewals", all, outcomes)
	for i := range outcomes {
		outcomes[i].Result, outcomes[i].Err = withSentAt(outcomes[i].Result, outcomes[i].Err, reqs[i].Clock, sentAt[i])
	}
	return outcomes, err
}

func releaseFields(r lease.ReleaseRequest) fields {
	return fields{"key": r.Key, "owner": r.Owner, "epoch": r.Epoch, "to": r.To, "keep_ms": r.Keep.Milliseconds()}
}

func (s webStore) Release(ctx context.Context, r lease.ReleaseRequest) (lease.Result, error) {
	return s.mutate(ctx, "/v1/release", releaseFields(r))
}

func (s webStore) BatchRelease(ctx context.Context, reqs []lease.ReleaseRequest) ([]lease.Outcome, error) {
	all := make([]fields, len(reqs))
	for i, r := range reqs {
		all[i] = releaseFields(r)
	}
	return s.batch(ctx, "/v1/release-batch", "releases", all, make([]lease.Outcome, len(reqs)))
}

func (s webStore) OpenSession(ctx context.Context, r lease.OpenSessionRequest) (lease.SessionResult, error) {
	ttl, err := millis(r.TTL)
	if err != nil {
		return lease.SessionResult{}, err
	}
	return s.mutateSession(ctx, "/v1/open-session", fields{"owner": r.Owner, "ttl_ms": ttl}, r.Clock)
}

func (s webStore) RenewSession(ctx context.Context, r lease.RenewSessionRequest) (lease.SessionResult, error) {
	var releases []fields
	for _, release := range r.Releases {
		releases = append(releases, releaseFields(release))
	}
	return s.mutateSession(ctx, "/v1/renew-session", fields{
		"session":      uint64(r.Session),
		"owner":        r.Owner,
		"acknowledged": r.Acknowledged,
		"releases":     releases,
	}, r.Clock)
}

func (s webStore) mutateSession(
	ctx context.Context,
	path string,
	f fields,
	clock lease.Clock,
) (lease.SessionResult, error) {
	var r struct {
		Session      lease.SessionID `json:"session,string"`
		Owner        string          `json:"owner"`
		Identity     string          `json:"identity"`
		TTLMS        int64           `json:"ttl_ms"`
		UntilMS      int64           `json:"until_ms"`
		Leases       uint64          `json:"leases,string"`
		NowMS        int64           `json:"now_ms"`
		RemainingMS  int64           `json:"remaining_ms"`
		Detachments  uint64          `json:"detachments,string"`
		Acknowledged uint64          `json:"acknowledged,string"`
		Detached     []string        `json:"detached"`
	}
	sentAt := monotonicNow(clock)
	if err := s.call(ctx, wire.Mutates, http.MethodPost, path, f.json(), &r); err != nil {
		return lease.SessionResult{}, err
	}
	return lease.SessionResult{
		Session: lease.Session{
			ID:       r.Session,
			Owner:    r.Owner,
			Identity: r.Identity,
			TTL:      time.Duration(r.TTLMS) * time.Millisecond,
			Until:    protocol.InstantFromMillis(r.UntilMS),
			Leases:   r.Leases,
		},
		Now:          protocol.InstantFromMillis(r.NowMS),
		Remaining:    time.Duration(r.RemainingMS) * time.Millisecond,
		SentAt:       sentAt,
		Detachments:  r.Detachments,
		Acknowledged: r.Acknowledged,
		Detached:     r.Detached,
	}, nil
}

func (s webStore) Forget(ctx context.Context, r lease.ForgetRequest) (lease.Result, error) {
	return s.mutate(ctx, "/v1/forget", fields{"key": r.Key, "owner": r.Owner, "epoch": r.Epoch})
}

func (s webStore) read(ctx context.Context, path string, query url.Values, result any) error {
	return s.call(ctx, wire.Reads, http.MethodGet, path+"?"+query.Encode(), "", result)
}

// pageQuery returns the common pagination parameters.
func pageQuery(consistency lease.Consistency, size int, token string) url.Values {
	return url.Values{
		"stale":      {strconv.FormatBool(consistency == lease.Stale)},
		"page_size":  {strconv.Itoa(size)},
		"page_token": {token},
	}
}

func (s webStore) Get(ctx context.Context, r lease.GetRequest) (lease.Result, error) {
	var l webLease
	err := s.read(ctx, "/v1/lease", url.Values{
		"key":   {r.Key},
		"stale": {strconv.FormatBool(r.Consistency == lease.Stale)},
	}, &l)
	return l.result(), err
}

func (s webStore) List(ctx context.Context, r lease.ListRequest) (lease.ListPage, error) {
	query := pageQuery(r.Consistency, r.PageSize, r.PageToken)
	query.Set("prefix", r.Prefix)
	query.Set("held_only", strconv.FormatBool(r.Selection == lease.HeldOnly))
	var response struct {
		Leases        []webLease `json:"leases"`
		NowMS         int64      `json:"now_ms"`
		NextPageToken string     `json:"next_page_token"`
	}
	err := s.read(ctx, "/v1/leases", query, &response)
	result := lease.ListPage{Now: protocol.InstantFromMillis(response.NowMS), NextPageToken: response.NextPageToken}
	for _, l := range response.Leases {
		l.NowMS = response.NowMS
		result.Results = append(result.Results, l.result())
	}
	return result, err
}

func (s webStore) History(ctx context.Context, r lease.HistoryRequest) (lease.HistoryPage, error) {
	query := pageQuery(r.Consistency, r.PageSize, r.PageToken)
	query.Set("key", r.Key)
	query.Set("prefix", r.Prefix)
	query.Set("from_index", strconv.FormatUint(r.FromIndex, 10))
	var response struct {
		Entries []struct {
			Index    uint64          `json:"index,string"`
			Op       string          `json:"op"`
			Key      string          `json:"key"`
			Owner    string          `json:"owner"`
			Epoch    uint64          `json:"epoch,string"`
			Session  lease.SessionID `json:"session,string"`
			AtMS     int64           `json:"at_ms"`
			WallTime time.Time       `json:"wall_time"`
			By       string          `json:"by"`
		} `json:"entries"`
		NextPageToken string `json:"next_page_token"`
	}
	err := s.read(ctx, "/v1/history", query, &response)
	ops := []lease.Op{
		lease.OpAcquire, lease.OpRenew, lease.OpRelease, lease.OpForget, lease.OpEvict, lease.OpRetire,
		lease.OpRestore,
	}
	result := lease.HistoryPage{NextPageToken: response.NextPageToken}
	for _, e := range response.Entries {
		op := slices.IndexFunc(ops, func(op lease.Op) bool { return op.String() == e.Op })
		result.Entries = append(result.Entries, lease.HistoryEntry{
			Index:   e.Index,
			Op:      ops[op],
			Key:     e.Key,
			Owner:   e.Owner,
			Epoch:   e.Epoch,
			Session: e.Session,
			By:      e.By,
			At:      protocol.InstantFromMillis(e.AtMS),
			Wall:    e.WallTime,
		})
	}
	return result, err
}

// fields is a request body. It has its own encoder, because encoding/json would repair invalid UTF-8, which must reach
// the node so that its rejection can be tested.
type fields map[string]any

func (f fields) json() string { return rawObject(f) }

// rawJSON encodes value as JSON, and passes invalid UTF-8 on unchanged. As in the API, a uint64 is quoted:
// fields{"epoch": uint64(7)} becomes {"epoch":"7"}.
func rawJSON(value any) string {
	switch v := value.(type) {
	case map[string]string:
		return rawObject(v)
	case []fields:
		var items []string
		for _, item := range v {
			items = append(items, item.json())
		}
		return "[" + strings.Join(items, ",") + "]"
	case fields:
		return v.json()
	case string:
		return rawString(v)
	case uint64:
		return fmt.Sprintf(`"%d"`, v)
	default:
		return fmt.Sprint(v)
	}
}

func rawObject[V any](values map[string]V) string {
	var members []string
	for name, value := range values {
		members = append(members, rawString(name)+":"+rawJSON(value))
	}
	return "{" + strings.Join(members, ",") + "}"
}

func rawString(s string) string {
	var text strings.Builder
	for _, b := range []byte(s) {
		if b < ' ' || b == '"' || b == '\\' {
			fmt.Fprintf(&text, `\u%04x`, b)
		} else {
			text.WriteByte(b)
		}
	}
	return `"` + text.String() + `"`
}

// webPoll is the outcome of one poll.
type webPoll struct {
	result lease.Result
	err    error
}

// wait acquires with a series of "polls": requests that the leader holds open for a limited time. They overlap, so that
// the caller keeps its place in the queue. The second poll follows the first almost at once. Each later one starts
// halfway through its predecessor, until one is long enough to cover the rest of r.Wait.
func (s webStore) wait(ctx context.Context, r lease.AcquireRequest) (lease.Result, error) {
	if err := protocol.ValidateAcquire(r); err != nil {
		return lease.Result{}, err
	}
	if r.RequestID == "" {
		r.RequestID = rand.Text()
	}
	clock := r.Clock
	if clock == nil {
		clock = lease.NewSystemClock()
	}
	polls, stop := context.WithCancel(ctx)
	defer stop()
	began := time.Now()
	results := make(chan webPoll)
	inFlight := 0
	next := time.NewTimer(0)
	defer next.Stop()
	var held *lease.HeldError
	first := true
	lastSent := false
	for !lastSent || inFlight > 0 {
		select {
		case <-ctx.Done():
			return lease.Result{}, context.Cause(ctx)
		case <-next.C:
			left := max(r.Wait-time.Since(began), time.Millisecond)
			length := min(left, protocol.MaxPollFor(r.TTL))
			inFlight++
			go s.poll(polls, r, clock, length, time.Since(began), results)
			switch {
			case first:
				// The second request makes the leader respond to the first, so the caller learns who has
				// the key while it still has a request in the queue.
				first = false
				next.Reset(min(40*time.Millisecond, length/2))
			case length < left:
				next.Reset(length / 2)
			default:
				lastSent = true
			}
		case p := <-results:
			inFlight--
			switch {
			case errors.As(p.err, &held): // the wait goes on
				if r.OnAttempt != nil {
					r.OnAttempt(p.err)
				}
			case p.err == nil:
				// A caller without a clock cannot interpret SentAt, so deduct the time since then for it.
				if r.Clock == nil {
					p.result.Remaining -= clock.Monotonic() - p.result.SentAt
					p.result.SentAt = 0
				}
				return p.result, nil
			case lease.CodeOf(p.err) == lease.CodeUnavailable: // the wait goes on
			default:
				return p.result, p.err
			}
		}
	}
	if held == nil {
		return lease.Result{}, lease.ErrUnavailable
	}
	return lease.Result{}, held
}

// poll sends one acquire that waits for up to length, and delivers its outcome to results.
func (s webStore) poll(
	ctx context.Context,
	r lease.AcquireRequest,
	clock lease.Clock,
	length, waited time.Duration,
	results chan<- webPoll,
) {
	sentAt := clock.Monotonic()
	a, err := s.mutate(ctx, "/v1/acquire", fields{
		"key":        r.Key,
		"owner":      r.Owner,
		"ttl_ms":     r.TTL.Milliseconds(),
		"request_id": r.RequestID,
		"attributes": r.Attributes,
		"wait_ms":    length.Milliseconds(),
		"waited_ms":  (r.Waited + waited).Milliseconds(),
	})
	a.SentAt = sentAt
	select {
	case results <- webPoll{a, err}:
	case <-ctx.Done(): // the wait is over
	}
}

// webMessage is the payload of a watch event.
type webMessage struct {
	Reset   bool       `json:"reset"`
	Records []webLease `json:"records"`
	Synced  bool       `json:"synced"`
	Events  []struct {
		Event    string   `json:"event"`
		Record   webLease `json:"record"`
		Index    uint64   `json:"index,string"`
		AtMS     int64    `json:"at_ms"`
		WallTime string   `json:"wall_time"`
		By       string   `json:"by"`
	} `json:"events"`
	Position string `json:"position"`
	NowMS    int64  `json:"now_ms"`
}

func (m webMessage) update() (lease.WatchUpdate, error) {
	u := lease.WatchUpdate{Reset: m.Reset, Synced: m.Synced, Now: protocol.InstantFromMillis(m.NowMS)}
	for _, r := range m.Records {
		u.Records = append(u.Records, r.record())
	}
	var err error
	if m.Position != "" {
		u.Position, err = lease.ParsePosition(m.Position)
	}
	for _, e := range m.Events {
		event := lease.Event{Record: e.Record.record(), By: e.By, Index: e.Index, At: protocol.InstantFromMillis(e.AtMS)}
		event.Kind, _ = protocol.ParseEventKind(e.Event)
		if e.WallTime != "" && err == nil {
			event.Wall, err = time.Parse(time.RFC3339, e.WallTime)
		}
		u.Events = append(u.Events, event)
	}
	return u, err
}

// sseEvent is a server-sent event.
type sseEvent struct{ kind, id, data string }

// sseEvents parses the subset of server-sent events that nodes use.
func sseEvents(body io.Reader) iter.Seq2[sseEvent, error] {
	return func(yield func(sseEvent, error) bool) {
		lines := bufio.NewReader(body)
		var e sseEvent
		for {
			line, err := lines.ReadString('\n')
			if err != nil {
				yield(sseEvent{}, err)
				return
			}
			name, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), ":")
			value = strings.TrimPrefix(value, " ")
			switch name {
			case "event":
				e.kind = value
			case "id":
				e.id = value
			case "data":
				e.data = value
			case "": // an empty line ends the event, whose ID carries over to the next
				if !yield(e, nil) {
					return
				}
				e = sseEvent{id: e.id}
			}
		}
	}
}

// Watch implements [lease.Watcher]. Until the first update, it retries an unavailable node for up to a minute.
func (s webStore) Watch(ctx context.Context, r lease.WatchRequest) iter.Seq2[lease.WatchUpdate, error] {
	return func(yield func(lease.WatchUpdate, error) bool) {
		served := false
		query := watchQuery(r)
		var err error
		polltest.Until(time.Minute, func() bool { // a follower cannot begin a watch while the leader is slow to respond
			err = s.follow(ctx, query, func(u lease.WatchUpdate) bool {
				served = true
				return yield(u, nil)
			})
			return served || ctx.Err() != nil || lease.CodeOf(err) != lease.CodeUnavailable
		})
		if ctx.Err() != nil {
			err = fmt.Errorf("%w: %w", ctx.Err(), context.Cause(ctx))
			if !served {
				err = fmt.Errorf("%w: %w", lease.ErrUnavailable, err)
			}
		}
		if err != nil {
			yield(lease.WatchUpdate{}, err)
		}
	}
}

func watchQuery(r lease.WatchRequest) url.Values {
	query := url.Values{}
	query.Set("renewals", strconv.FormatBool(r.Renewals))
	query.Set("sync", strconv.FormatBool(r.Sync))
	query.Set("held_only", strconv.FormatBool(r.Selection == lease.HeldOnly))
	if r.Key != "" {
		query.Set("key", r.Key)
	}
	if r.Prefix != "" {
		query.Set("prefix", r.Prefix)
	}
	if r.After != (lease.Position{}) {
		query.Set("after", r.After.String())
	}
	return query
}

// follow makes one watch request, and passes its updates to yield. It returns nil once yield has returned false.
func (s webStore) follow(ctx context.Context, query url.Values, yield func(lease.WatchUpdate) bool) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, s.base+"/v1/watch?"+query.Encode(), nil)
	if err != nil {
		return err
	}
	result, err := s.client.Do(request)
	if err != nil {
		return wire.FromCall(err, wire.Reads)
	}
	defer result.Body.Close()
	if result.StatusCode != http.StatusOK {
		data, err := io.ReadAll(result.Body)
		if err != nil {
			return wire.FromCall(err, wire.Reads)
		}
		return failureIn(data, wire.Reads)
	}
	for event, err := range sseEvents(result.Body) {
		if err != nil {
			return wire.FromCall(err, wire.Reads)
		}
		if event.kind == "failure" {
			return failureIn([]byte(event.data), wire.Reads)
		}
		var m webMessage
		if err := json.Unmarshal([]byte(event.data), &m); err != nil {
			return err
		}
		u, err := m.update()
		if err != nil {
			return err
		}
		if !yield(u) {
			return nil
		}
	}
	return nil
}
