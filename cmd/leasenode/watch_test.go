package main

import (
	"context"
	"fmt"
	"iter"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// An invocation runs the command line in this process against a fakeCluster, and returns its exit code and output. A
// "position", such as c1:11, is a cluster ID and a log index, after which a watch can resume.

// fakeWatch yields fixed updates, and records the request.
type fakeWatch struct {
	updates []lease.WatchUpdate
	err     error // after them; nil to wait for the end of the context
	request *lease.WatchRequest
}

func (w fakeWatch) Watch(ctx context.Context, req lease.WatchRequest) iter.Seq2[lease.WatchUpdate, error] {
	if w.request != nil {
		*w.request = req
	}
	return func(yield func(lease.WatchUpdate, error) bool) {
		for _, u := range w.updates {
			if !yield(u, nil) {
				return
			}
		}
		err := w.err
		if err == nil {
			<-ctx.Done()
			err = fmt.Errorf("watch: %w: %w", lease.ErrUnavailable, context.Cause(ctx))
		}
		yield(lease.WatchUpdate{}, err)
	}
}

// fakeUpdates returns a listing and some events. The listing ends at 4 ms, when only k is held: "over" has just
// expired, and "released" was listed again with an earlier end. Two events share the log index 11, and the last
// update has no position.
func fakeUpdates() []lease.WatchUpdate {
	at := func(index uint64) lease.Position { return lease.Position{ClusterID: "c1", Index: index} }
	event := func(kind lease.EventKind, index uint64) lease.Event {
		return lease.Event{
			Kind:  kind,
			Index: index,
			At:    protocol.InstantFromMillis(5),
			Wall:  time.Date(2030, 1, 2, 3, 4, 5, 678_000_000, time.UTC),
			Record: lease.Record{
				Key:              "k",
				Owner:            "an owner",
				Epoch:            3,
				LeaseUntil:       protocol.InstantFromMillis(7),
				ForgottenAtEpoch: 2,
				Attributes:       map[string]string{"a": "b"},
			},
		}
	}
	return []lease.WatchUpdate{
		{
			Reset: true,
			Records: []lease.Record{
				{Key: "over", Owner: "o", Epoch: 1, LeaseUntil: protocol.InstantFromMillis(4)},
				{Key: "released", Owner: "o", Epoch: 1, LeaseUntil: protocol.InstantFromMillis(9)},
				{Key: "k", Owner: "before", Epoch: 1, LeaseUntil: protocol.InstantFromMillis(9)},
			},
		},
		{
			Records: []lease.Record{
				{Key: "k", Owner: "o", Epoch: 2, LeaseUntil: protocol.InstantFromMillis(6)},
				{Key: "released", Owner: "o", Epoch: 1, LeaseUntil: protocol.InstantFromMillis(3)},
			},
		},
		{Synced: true, Position: at(9), Now: protocol.InstantFromMillis(4)},
		{Position: at(10)},
		{
			Events:   []lease.Event{event(lease.Expired, 11), event(lease.Acquired, 11), event(lease.Renewed, 12)},
			Position: at(12),
		},
		{Events: []lease.Event{event(lease.Forgotten, 13), event(lease.Released, 14)}},
	}
}

// Only the last event of a log index is printed with a position, since resuming there skips the whole index. JSON has
// times in UTC, and the table in the local zone, here five hours behind.
func TestWatchOutput(t *testing.T) {
	ended := &lease.CompactedError{
		After:  lease.Position{ClusterID: "c1", Index: 14},
		Oldest: lease.Position{ClusterID: "c1", Index: 20},
	}
	i := invocation{
		cluster: fakeCluster{Watcher: fakeWatch{updates: fakeUpdates(), err: ended}},
		zone:    time.FixedZone("elsewhere", -5*3600),
	}
	rest := `"key":"k","owner":"an owner","epoch":3,"at_ms":5,"lease_until_ms":7,"forgotten_at_epoch":2,"attributes":{"a":"b"},"remaining_ms":2,"wall_time":"2030-01-02T03:04:05.678Z"`
	got := i.run("watch", "-o", "json")
	assert.Equal(t, `{"event":"listing"}
{"index":0,"event":"held","key":"k","owner":"o","epoch":2,"at_ms":0,"lease_until_ms":6,"forgotten_at_epoch":0,"attributes":{},"remaining_ms":2}
{"event":"synced","index":9,"at_ms":4,"position":"c1:9"}
{"index":11,"event":"expired",`+rest+`}
{"index":11,"event":"acquired",`+rest+`,"position":"c1:11"}
{"index":12,"event":"renewed",`+rest+`,"position":"c1:12"}
{"index":13,"event":"forgotten",`+rest+`}
{"index":14,"event":"released",`+rest+`}
{"error":{"reason":"COMPACTED","message":"events after position c1:14 have been compacted (oldest position: c1:20): list the keys and watch from there","record":null}}
`, got.stdout, "watch")
	assert.Equal(t, exitFailed, got.code, "exit code")
	got = i.run("watch")
	assert.Equal(t, `TIME                 INDEX    EVENT      KEY                   OWNER             EPOCH  SESSION  LEFT    ATTRIBUTES
held now:
-                    -        held       k                     o                 2      -        2ms
end of the list; changes follow:
2030-01-01 22:04:05  11       expired    k                     "an owner"        3      -        2ms     a=b
2030-01-01 22:04:05  11       acquired   k                     "an owner"        3      -        2ms     a=b
2030-01-01 22:04:05  12       renewed    k                     "an owner"        3      -        2ms     a=b
2030-01-01 22:04:05  13       forgotten  k                     "an owner"        3      -        2ms     a=b
2030-01-01 22:04:05  14       released   k                     "an owner"        3      -        2ms     a=b
`, got.stdout, "watch")
}

// TestWatchEventWithoutWallTime checks that a missing time is not invented, and that an ended
// lease has no remaining time.
func TestWatchEventWithoutWallTime(t *testing.T) {
	e := lease.Event{
		Kind:   lease.Expired,
		Index:  1,
		At:     protocol.InstantFromMillis(9),
		Record: lease.Record{Key: "k", Owner: "o", Epoch: 1, LeaseUntil: protocol.InstantFromMillis(7)},
	}
	i := invocation{
		cluster: fakeCluster{
			Watcher: fakeWatch{updates: []lease.WatchUpdate{{Events: []lease.Event{e}}}, err: lease.ErrUnavailable},
		},
	}
	got := i.run("watch").stdout
	assert.Contains(
		t,
		got,
		"\n-                    1        expired    k                     o                 1      -        -\n",
	)
	got = i.run("watch", "-o", "json").stdout
	assert.NotContains(t, got, "wall_time")
	assert.Contains(t, got, `"remaining_ms":0`)
}

func TestWatchFlagsSetRequest(t *testing.T) {
	for args, want := range map[string]lease.WatchRequest{
		"watch": {Selection: lease.HeldOnly},
		"watch --prefix p --renewals --after c:1:42": {Prefix: "p", Renewals: true, After: lease.Position{ClusterID: "c:1", Index: 42}, Selection: lease.HeldOnly},
		"watch --key k --sync":                       {Key: "k", Sync: true, Selection: lease.HeldOnly},
	} {
		var request lease.WatchRequest
		watcher := fakeWatch{err: lease.ErrUnavailable, request: &request}
		invocation{cluster: fakeCluster{Watcher: watcher}}.run(strings.Fields(args)...)
		assert.Equal(t, want, request, args)
	}
	i := invocation{cluster: fakeCluster{Watcher: fakeWatch{}}}
	for _, args := range []string{"watch --after x", "watch --after :1", "watch --after c:-1", "watch --prefix p --key k", "watch --key a\x00", "watch a b"} {
		assert.Equal(t, exitUsage, i.run(strings.Split(args, " ")...).code, args)
	}
}

// A watch that the user interrupts succeeds. One that gets no first update within --timeout fails as unavailable.
func TestWatchExitCodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, interrupt := context.WithCancel(context.Background())
		watch := fakeWatch{updates: []lease.WatchUpdate{{Position: lease.Position{ClusterID: "c", Index: 1}}}}
		i := invocation{ctx: ctx, cluster: fakeCluster{Watcher: interruptingWatch{watch, interrupt}}}
		got := i.run("watch", "--timeout", "1ms")
		onlyHeader := strings.Count(got.stdout, "\n") == 1 && strings.HasPrefix(got.stdout, "TIME ")
		if got.code != exitOK || got.stderr != "" || !onlyHeader {
			t.Errorf("interrupted watch = %+v, want success with only the header", got)
		}
		got = invocation{cluster: fakeCluster{Watcher: fakeWatch{}}}.run("watch", "--timeout", "10ms")
		if got.code != exitUnavailable || !strings.Contains(got.stderr, "timed out starting the watch") {
			t.Errorf("watch without a node = %+v, want exitUnavailable and a timeout", got)
		}
	})
}

// interruptingWatch interrupts the command after the first update.
type interruptingWatch struct {
	fakeWatch
	interrupt func()
}

func (w interruptingWatch) Watch(ctx context.Context, req lease.WatchRequest) iter.Seq2[lease.WatchUpdate, error] {
	return func(yield func(lease.WatchUpdate, error) bool) {
		for u, err := range w.fakeWatch.Watch(ctx, req) {
			if !yield(u, err) {
				return
			}
			w.interrupt()
		}
	}
}

// pausingWatch pauses before each update but the first.
type pausingWatch struct {
	updates int
	pause   time.Duration
}

func (w pausingWatch) Watch(ctx context.Context, _ lease.WatchRequest) iter.Seq2[lease.WatchUpdate, error] {
	return func(yield func(lease.WatchUpdate, error) bool) {
		for i := range w.updates {
			if i > 0 {
				time.Sleep(w.pause)
			}
			if !yield(lease.WatchUpdate{Position: lease.Position{ClusterID: "c", Index: uint64(i + 1)}}, nil) {
				return
			}
		}
		<-ctx.Done()
		yield(lease.WatchUpdate{}, context.Cause(ctx))
	}
}

// An outage is reported after 7 s of silence. Updates come every 5 s, every 20 s, or only once. end is when the
// user interrupts the watch.
func TestWatchReportsOutage(t *testing.T) {
	const outage = "leasenode: the cluster has not responded for 7s (tried 127.0.0.1:7201, 127.0.0.1:7202, " +
		"127.0.0.1:7203); the watch will resume automatically\n"
	const recovery = "leasenode: the cluster is available again\n"
	for _, c := range []struct {
		watch pausingWatch
		end   time.Duration
		want  string
	}{
		{pausingWatch{updates: 10, pause: 5 * time.Second}, 47 * time.Second, ""},
		{pausingWatch{updates: 3, pause: 20 * time.Second}, 42 * time.Second, outage + recovery + outage + recovery},
		{pausingWatch{updates: 1}, time.Minute, outage},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(context.Background(), c.end)
			defer cancel()
			got := invocation{ctx: ctx, cluster: fakeCluster{Watcher: c.watch}}.run("watch")
			assert.Equal(t, exitOK, got.code, "exit code")
			assert.Equal(t, c.want, got.stderr, "standard error")
		})
	}
}
