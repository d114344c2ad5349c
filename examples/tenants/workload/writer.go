package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/examples/tenants/service"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

const (
	heldInterval = 20 * time.Millisecond
	retryBackoff = 50 * time.Millisecond
	// readTimeout ends a read that was forwarded to a paused owner.
	readTimeout = time.Second
)

// writer writes one note at a time and reports its lease and acknowledged writes to the harness.
type writer struct {
	lines *reporter.Reporter
	url   string
	id    string // unique across restarts
	note  int    // the current note

	lease atomic.Pointer[holder.Lease] // the latest
}

func newWriter(url string) *writer {
	return &writer{lines: reporter.New(os.Stdout), url: url, id: rand.Text()}
}

func (w *writer) onChange(c holder.Change) {
	if l := w.lease.Load(); l == nil || c.Lease.Epoch() > l.Epoch() {
		w.lease.Store(c.Lease)
	}
}

// run writes and reports until ctx is done. The replica may release its lease once run has returned.
func (w *writer) run(ctx context.Context) {
	var writing sync.WaitGroup
	writing.Go(func() { w.writeLoop(ctx) })
	var grant reporter.Grant
	for ; ctx.Err() == nil; time.Sleep(heldInterval) {
		l := w.lease.Load()
		if l == nil {
			continue
		}
		if before, remaining := reporter.Now(), l.Remaining(); remaining > 0 {
			grant = reporter.Grant{Key: l.Key(), Epoch: l.Epoch()}
			w.lines.Held(grant, reporter.Span{From: reporter.Now(), Until: before + remaining})
		}
	}
	writing.Wait()
	if grant.Epoch > 0 {
		w.lines.Released(grant, reporter.Now())
	}
}

// writeLoop writes while this replica is the owner, because the harness attributes a write to the
// process that reports it. Otherwise it reads its note from the owner, which resolves an unknown
// outcome, and acquires the key if it is free.
func (w *writer) writeLoop(ctx context.Context) {
	defer http.DefaultClient.CloseIdleConnections()
	for ctx.Err() == nil {
		if w.send(context.WithoutCancel(ctx), http.MethodPut, http.Header{"Leasenode-Forwarded": {"local only"}}) {
			continue
		}
		read, cancel := context.WithTimeout(context.WithoutCancel(ctx), readTimeout)
		w.send(read, http.MethodGet, http.Header{})
		cancel()
		time.Sleep(retryBackoff)
	}
}

// send makes a request for the current note. If the response has it, send reports it and moves on.
func (w *writer) send(ctx context.Context, method string, header http.Header) bool {
	request, err := http.NewRequestWithContext(ctx, method, fmt.Sprintf("%s/user/%s-%d", w.url, w.id, w.note), nil)
	if err != nil {
		panic(err) // the URL is ours
	}
	request.Header = header
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return false
	}
	defer response.Body.Close()
	var result service.Response
	if response.StatusCode != http.StatusOK || json.NewDecoder(response.Body).Decode(&result) != nil || len(result.Notes) == 0 {
		return false
	}
	note := result.Notes[0]
	w.lines.Wrote(reporter.Write{Key: os.Getenv("LEASENODE_KEY"), Token: note.Epoch, Seq: note.Number, At: reporter.Now(), Accepted: true})
	w.note++
	return true
}
