package compat_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// noteInterval is long enough for a busy machine to work off the requests that have waited for a new leader.
const noteInterval = 500 * time.Millisecond

// A noteClient adds notes to a server through its own API. Unlike writers, it does not wait for one response before it
// sends the next request, so a request that hangs on a paused host does not hide the recovery.
type noteClient struct {
	t      *testing.T
	server server
	url    string
	header http.Header
	http   *http.Client

	mu           sync.Mutex // guards the rest while it writes
	acknowledged []string
	// These cover the time since startWriting. The gap is between two acknowledgments.
	failures   []error
	longestGap time.Duration
	lastAck    time.Time
}

func newNoteClient(t *testing.T, s server, url, headers string) *noteClient {
	c := &noteClient{t: t, server: s, url: url, header: http.Header{}, http: &http.Client{
		Timeout: clustertest.Timeout, Transport: &http.Transport{DisableKeepAlives: true},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
	for line := range strings.Lines(headers) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
		c.header.Set(name, value)
	}
	return c
}

func (c *noteClient) send(method string, p post) (status int, body string, err error) {
	request, err := http.NewRequest(method, c.url+p.path, strings.NewReader(p.body))
	if err != nil {
		return 0, "", err
	}
	request.Header = c.header.Clone()
	request.Header.Set("Content-Type", p.contentType)
	response, err := c.http.Do(request)
	if err != nil {
		return 0, "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	return response.StatusCode, string(text), err
}

// post returns nil if the request was acknowledged.
func (c *noteClient) post(p post) error {
	status, body, err := c.send(http.MethodPost, p)
	if err == nil && status != p.status {
		return fmt.Errorf("status %d: %.300s", status, body)
	}
	return err
}

// startWriting adds a note every noteInterval. stop waits for the responses, and is idempotent.
func (c *noteClient) startWriting() (stop func()) {
	c.failures, c.longestGap, c.lastAck = nil, 0, time.Now()
	ctx, cancel := context.WithCancel(c.t.Context())
	var group sync.WaitGroup
	group.Go(func() {
		for ticks := time.Tick(noteInterval); ctx.Err() == nil; <-ticks {
			group.Go(c.write)
		}
	})
	return func() {
		cancel()
		group.Wait()
	}
}

func (c *noteClient) write() {
	note, p := "note-"+rand.Text(), c.server.write
	p.body = fmt.Sprintf(p.body, note)
	err := c.post(p)
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil {
		c.failures = append(c.failures, err)
		return
	}
	c.acknowledged = append(c.acknowledged, note)
	c.longestGap, c.lastAck = max(c.longestGap, time.Since(c.lastAck)), time.Now()
}

// awaitWrites waits for editsPerStep more acknowledgments.
func (c *noteClient) awaitWrites() {
	c.t.Helper()
	progress := func() (int, []error) {
		c.mu.Lock()
		defer c.mu.Unlock()
		return len(c.acknowledged), c.failures
	}
	first, failures := progress()
	ok := polltest.Until(clustertest.Timeout, func() bool {
		var count int
		count, failures = progress()
		return count >= first+editsPerStep
	})
	require.True(c.t, ok, "writes are stuck; last failures: %v", failures[max(0, len(failures)-3):])
}

// missing returns the acknowledged notes that the server does not list. The client must not be writing.
func (c *noteClient) missing() []string {
	listed := map[string]bool{}
	for page, count := 1, -1; len(listed) > count; page++ {
		count = len(listed)
		status, body, err := c.send(http.MethodGet, post{path: fmt.Sprintf(c.server.list, page)})
		require.NoError(c.t, err)
		require.Less(c.t, status, http.StatusBadRequest, body) // Django redirects after its last page
		for _, note := range regexp.MustCompile(`note-\w+`).FindAllString(body, -1) {
			listed[note] = true
		}
	}
	require.NotEmpty(c.t, listed, "notes examined")
	return slices.DeleteFunc(slices.Clone(c.acknowledged), func(note string) bool { return listed[note] })
}
