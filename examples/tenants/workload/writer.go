package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"time"

	"github.com/leasenode/leasenode/examples/tenants/service"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// retryBackoff is the delay before a retry.
const retryBackoff = 20 * time.Millisecond

// writer writes one note at a time and reports acknowledged writes to the harness.
type writer struct {
	lines  *reporter.Reporter
	client *http.Client
	note   int // the current note
	// unsettled means that the outcome of the current write is unknown. The write is idempotent,
	// and is retried until it returns the note's number.
	unsettled bool
}

func newWriter() *writer {
	// Ignore redirects: write only while this workload's replica is the owner.
	stay := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &writer{lines: reporter.New(os.Stdout), client: &http.Client{CheckRedirect: stay}}
}

// write makes one attempt to write the current note.
func (w *writer) write(ctx context.Context, url string) {
	owner := os.Getenv("LEASENODE_HOLDER")
	request, err := http.NewRequestWithContext(ctx, http.MethodPut, fmt.Sprintf("%s/user/%s-%d", url, owner, w.note), nil)
	if err != nil {
		panic(err) // the URL is ours
	}
	response, err := w.client.Do(request)
	if err != nil {
		w.unsettled = true
		return
	}
	defer response.Body.Close()
	var result service.Response
	switch {
	case response.StatusCode == http.StatusTemporaryRedirect: // not written now
	case response.StatusCode == http.StatusOK && json.NewDecoder(response.Body).Decode(&result) == nil:
		note := result.Notes[0]
		w.lines.Wrote(reporter.Write{
			Key: os.Getenv("LEASENODE_KEY"), Token: note.Epoch, Seq: note.Number, At: reporter.Now(), Accepted: true,
		})
		w.note, w.unsettled = w.note+1, false
		return
	default:
		w.unsettled = true
	}
	time.Sleep(retryBackoff)
}
