package gray

import (
	"context"
	"crypto/rand"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/bench/internal/measure"
)

// This file records the two things that a trial observes: a stream of writes, which shows the cluster's latency
// and availability, and the owners, each of which works for as long as it holds its lease.

// never is the time until something that did not happen, such as the success of a failed write.
const never = time.Duration(math.MaxInt64)

func writeTimeout(ttl time.Duration) time.Duration { return max(5*time.Second, ttl/2) }

type write struct {
	sent    time.Time
	latency time.Duration // never, if the write failed
}

type writes []write

// writeUntil starts a write at every interval, without waiting for earlier ones, until stop is
// closed. It returns when all have ended.
func (t trial) writeUntil(ctx context.Context, s session, stop <-chan struct{}) writes {
	var all writes
	var mu sync.Mutex
	var running sync.WaitGroup
	ticker := time.NewTicker(t.Interval)
	defer ticker.Stop()
	for {
		select {
		case <-stop:
			running.Wait()
			return all
		case <-ticker.C:
		}
		running.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, writeTimeout(t.TTL))
			defer cancel()
			w := write{sent: time.Now(), latency: never}
			if err := s.write(ctx, rand.Text()); err == nil {
				w.latency = time.Since(w.sent)
			}
			mu.Lock()
			defer mu.Unlock()
			all = append(all, w)
		})
	}
}

// span is a half-open interval of time.
type span struct{ from, to time.Time }

func (ws writes) sentIn(s span) writes {
	return slices.DeleteFunc(slices.Clone(ws), func(w write) bool {
		return w.sent.Before(s.from) || !w.sent.Before(s.to)
	})
}

func (ws writes) succeeded() writes {
	return slices.DeleteFunc(slices.Clone(ws), func(w write) bool { return w.latency == never })
}

// median returns the median latency. Failed writes count as infinitely slow.
func (ws writes) median() time.Duration {
	if len(ws) == 0 {
		return never
	}
	var latencies []time.Duration
	for _, w := range ws {
		latencies = append(latencies, w.latency)
	}
	return measure.Quantile(latencies, 0.5)
}

// longestGap returns the longest time during s in which no write succeeded. A gap that began before s counts in
// full. The end of s is treated as a success, so that a gap that is still open then counts too.
func (ws writes) longestGap(s span) time.Duration {
	times := []time.Time{s.to}
	for _, w := range ws.succeeded() {
		if done := w.sent.Add(w.latency); done.Before(s.to) {
			times = append(times, done)
		}
	}
	return measure.LongestGap(times, s.from)
}

// recovery returns how long after the start of s the latency was back within limit, in whole seconds, or never. A
// single good second is not enough: the median from that second to the end of s must be within limit too.
func (ws writes) recovery(s span, limit time.Duration) time.Duration {
	for from := s.from; from.Before(s.to); from = from.Add(time.Second) {
		to := from.Add(time.Second)
		if ws.sentIn(span{from, to}).median() <= limit && ws.sentIn(span{from, s.to}).median() <= limit {
			return to.Sub(s.from)
		}
	}
	return never
}

// owners records when owners start and stop working.
type owners struct {
	mu        sync.Mutex
	working   int
	lastStart time.Time
	stopped   map[string]bool // the keys whose owners have stopped at least once
}

// work counts the owner of key as working until lost is closed.
func (o *owners) work(key string, lost <-chan struct{}) {
	o.mu.Lock()
	o.working++
	o.lastStart = time.Now()
	o.mu.Unlock()
	<-lost
	o.mu.Lock()
	o.working--
	o.stopped[key] = true
	o.mu.Unlock()
}

func (o *owners) everStopped() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.stopped)
}

// allWorkingAfter returns how long after t the last owner started, or never if one is not working.
func (o *owners) allWorkingAfter(t time.Time) time.Duration {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.working < ownerCount {
		return never
	}
	return max(0, o.lastStart.Sub(t))
}
