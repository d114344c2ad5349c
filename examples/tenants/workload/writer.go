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

// retryPause is before a request is repeated.
const retryPause = 20 * time.Millisecond

// writer writes notes, one at a time, and tells the harness of each that is acknowledged.
type writer struct {
	lines  *reporter.Reporter
	client *http.Client
	note   int // the present one
	// unsettled says that the present note may be written. It is asked for until the replica says its number:
	// that writes it only if it is not there.
	unsettled bool
}

func newWriter() *writer {
	// It writes while its own replica is the owner, and follows no redirect to another.
	stay := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &writer{lines: reporter.New(os.Stdout), client: &http.Client{CheckRedirect: stay}}
}

// write asks once for the present note to be written.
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
	var result service.Answer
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
	time.Sleep(retryPause)
}
