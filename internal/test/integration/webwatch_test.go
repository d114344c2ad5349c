package integration_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

// webMessage is the data of an event of a watch.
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
	u := lease.WatchUpdate{Reset: m.Reset, Synced: m.Synced, Now: lease.InstantFromMillis(m.NowMS)}
	for _, r := range m.Records {
		u.Records = append(u.Records, r.record())
	}
	var err error
	if m.Position != "" {
		u.Position, err = lease.ParsePosition(m.Position)
	}
	for _, e := range m.Events {
		event := lease.Event{Record: e.Record.record(), By: e.By, Index: e.Index, At: lease.InstantFromMillis(e.AtMS)}
		event.Kind, _ = lease.ParseEventKind(e.Event)
		if e.WallTime != "" && err == nil {
			event.Wall, err = time.Parse(time.RFC3339, e.WallTime)
		}
		u.Events = append(u.Events, event)
	}
	return u, err
}

// sseEvent is a server-sent event.
type sseEvent struct{ kind, id, data string }

// sseEvents reads server-sent events as an EventSource does, as far as they use its format.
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
			case "":
				if !yield(e, nil) {
					return
				}
				e = sseEvent{id: e.id}
			}
		}
	}
}

// Watch implements [lease.Watcher].
func (s webStore) Watch(ctx context.Context, r lease.WatchRequest) iter.Seq2[lease.WatchUpdate, error] {
	return func(yield func(lease.WatchUpdate, error) bool) {
		served := false
		query := url.Values{}
		for name, value := range map[string]string{"key": r.Key, "prefix": r.Prefix} {
			if value != "" {
				query.Set(name, value)
			}
		}
		for name, value := range map[string]bool{"renewals": r.Renewals, "sync": r.Sync, "held_only": r.Selection == lease.HeldOnly} {
			query.Set(name, strconv.FormatBool(value))
		}
		if r.After != (lease.Position{}) {
			query.Set("after", r.After.String())
		}
		var err error
		polltest.Until(time.Minute, func() bool { // a follower cannot begin a watch while the leader is slow to respond
			err = s.follow(ctx, query, func(u lease.WatchUpdate) bool { served = true; return yield(u, nil) })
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

// follow returns nil once yield has returned false.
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
