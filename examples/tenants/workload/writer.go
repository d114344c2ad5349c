package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/leasenode/leasenode/examples/tenants/service"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

const (
	heldInterval    = 20 * time.Millisecond
	requestInterval = 50 * time.Millisecond
	// readTimeout ends a read that was forwarded to a paused owner.
	readTimeout = time.Second
)

// writer writes one note of a tenant at a time, and reports leases and acknowledged writes to the harness.
type writer struct {
	lines *reporter.Reporter
	key   string
	url   string // the prefix of its notes; unique across restarts

	mu    sync.Mutex
	note  int                      // the current note
	putAt map[uint64]time.Duration // by epoch: when the latest attempt to write it ended
}

func newWriter(lines *reporter.Reporter, replica net.Addr, user string) *writer {
	return &writer{lines: lines, key: leaseKey(user), url: fmt.Sprintf("http://%s/%s/%s", replica, user, rand.Text()), putAt: map[uint64]time.Duration{}}
}

// own writes and reports until ctx is done. The replica may release l once own has returned.
func (w *writer) own(ctx context.Context, l *holder.Lease) {
	grant := reporter.Grant{Key: l.Key(), Epoch: l.Epoch()}
	var writing sync.WaitGroup
	writing.Go(func() { w.writeLoop(ctx, grant.Epoch) })
	for ; ctx.Err() == nil; time.Sleep(heldInterval) {
		if before, remaining := reporter.Now(), l.Remaining(); remaining > 0 {
			w.lines.Held(grant, reporter.Span{From: reporter.Now(), Until: before + remaining})
		}
	}
	writing.Wait()
	if errors.Is(context.Cause(ctx), ondemand.ErrStopping) {
		w.lines.Released(grant, reporter.Now())
	}
}

// writeLoop writes only locally, because the harness attributes a write to the process that reports it.
func (w *writer) writeLoop(ctx context.Context, epoch uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for ; ctx.Err() == nil; time.Sleep(requestInterval) {
		notes := w.sendLocked(context.WithoutCancel(ctx), http.MethodPut, http.Header{"Leasenode-Forwarded": {"local only"}})
		w.putAt[epoch] = reporter.Now()
		w.reportLocked(notes)
	}
}

// readLoop reads the current note whenever this replica is not writing. That resolves an unknown
// outcome, and places the key if it is free.
func (w *writer) readLoop(ctx context.Context) {
	defer http.DefaultClient.CloseIdleConnections()
	for ; ctx.Err() == nil; time.Sleep(requestInterval) {
		w.mu.Lock()
		read, cancel := context.WithTimeout(ctx, readTimeout)
		w.reportLocked(w.sendLocked(read, http.MethodGet, http.Header{}))
		cancel()
		w.mu.Unlock()
	}
}

// sendLocked makes a request for the current note, and returns it if the response has it.
func (w *writer) sendLocked(ctx context.Context, method string, header http.Header) []service.Note {
	request, err := http.NewRequestWithContext(ctx, method, fmt.Sprintf("%s-%d", w.url, w.note), nil)
	if err != nil {
		panic(err) // the URL is ours
	}
	request.Header = header
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil
	}
	defer response.Body.Close()
	var result service.Response
	if response.StatusCode != http.StatusOK || json.NewDecoder(response.Body).Decode(&result) != nil {
		return nil
	}
	return result.Notes
}

// reportLocked reports the result of sendLocked, if any, and moves on to the next note.
func (w *writer) reportLocked(notes []service.Note) {
	for _, note := range notes {
		w.lines.Wrote(reporter.Write{Key: w.key, Token: note.Epoch, Seq: note.Number, At: w.putAt[note.Epoch], Accepted: true})
		w.note++
		clear(w.putAt)
	}
}
