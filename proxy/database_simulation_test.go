//go:build unix

package proxy_test

import (
	"bufio"
	"context"
	"database/sql"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// This file adds real SQLite databases to the simulation, on the store of faulty_store_test.go.
//
// The application keeps a list of notes for each key. /t/KEY/STYLE?NOTE appends NOTE, if there is one, and shows the
// whole list. Every test ends by reading each list from a new replica, and checks that:
//
//   - no acknowledged write is lost
//   - no response has shown a write that is later lost
//   - no response lacks a write that was shown before its request began
//   - no write appears after a later epoch has shown the list without it
//   - no write is applied twice, or after a 503

// style is the part of a response that acknowledges a write. Each passes the output gate in another way.
type style string

const (
	plain    style = "plain"    // the body, which is sent with the header
	bodiless style = "bodiless" // the header
	streamed style = "streamed" // a chunk, after the header has left
	upgraded style = "upgraded" // a message of a WebSocket

	opening style = "opening" // the header of a stream
	trailed style = "trailed" // a trailer, after the header has left
	delayed style = "delayed" // a short body, whose header was sent before the commit
	refused style = "refused" // the body of a response with an error status

	lingering style = "lingering" // a short body, a second after the commit
)

func styles() []style { return []style{plain, bodiless, streamed, upgraded} }

// rareStyles are used only by the tests of the gate itself.
func rareStyles() []style { return []style{opening, trailed, delayed, refused} }

// notesApp is the application of one replica.
type notesApp struct {
	service *notesService
	replica *notesReplica
	mu      sync.Mutex
}

func (a *notesApp) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	const headerLead = 50 * time.Millisecond
	if err := a.replica.appFault.pass(r.Context()); err != nil {
		w.WriteHeader(http.StatusInternalServerError)
		return
	}
	switch r.Header.Get("Leasenode-Event") {
	case "alarm":
		a.ring(w, r)
	case "start":
		a.service.callbacks.Add(1)
	}
	switch style(path.Base(r.URL.Path)) {
	case "sql":
		statements, _ := url.QueryUnescape(r.URL.RawQuery)
		assert.NoError(a.service, a.exec(r, statements))
	case "grow": // like a journal of a transaction that never ends
		_ = os.WriteFile(r.Header.Get("Leasenode-Database")+"-spill", make([]byte, 8<<20), 0o600)
	case "fail": // without opening the database
		status, _ := strconv.Atoi(r.URL.RawQuery)
		w.WriteHeader(status)
	case plain:
		fmt.Fprintln(w, a.execute(r))
	case lingering:
		notes := a.execute(r)
		time.Sleep(time.Second)
		fmt.Fprintln(w, notes)
	case bodiless:
		w.Header().Set("Notes", a.execute(r))
		w.WriteHeader(http.StatusNoContent)
	case streamed:
		w.(http.Flusher).Flush()
		time.Sleep(headerLead)
		fmt.Fprintln(w, a.execute(r))
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	case opening:
		w.Header().Set("Notes", a.execute(r))
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	case trailed:
		w.Header().Set("Trailer", "Notes")
		w.(http.Flusher).Flush()
		time.Sleep(headerLead)
		w.Header().Set("Notes", a.execute(r))
	case delayed:
		w.Header().Set("Content-Length", "100")
		w.(http.Flusher).Flush()
		time.Sleep(headerLead)
		fmt.Fprintf(w, "%-99s\n", a.execute(r))
	case refused:
		http.Error(w, a.execute(r), http.StatusConflict)
	case upgraded:
		conn, buffer, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer conn.Close()
		fmt.Fprint(conn, "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		time.Sleep(headerLead)
		fmt.Fprintln(conn, a.execute(r))
		_, _ = io.Copy(io.Discard, buffer)
	}
}

// execute returns "notes:", the epoch and the list, or an error message.
func (a *notesApp) execute(r *http.Request) string {
	if r.URL.RawQuery != "" {
		if err := a.replica.disk.check(r.Context()); err != nil {
			return err.Error()
		}
	}
	a.mu.Lock() // SQLite would wait for its own lock in real time
	defer a.mu.Unlock()
	db, err := sql.Open("sqlite", r.Header.Get("Leasenode-Database")+"?_pragma=synchronous(OFF)")
	if err != nil {
		return err.Error()
	}
	defer db.Close()
	epoch, _ := strconv.Atoi(r.Header.Get("Leasenode-Epoch"))
	if note := r.URL.RawQuery; note != "" {
		a.service.writtenAt.Store(note, epoch)
		statements, args := a.service.noteStatements(note)
		if _, err := db.Exec(statements, args...); err != nil {
			return err.Error()
		}
	}
	var tables int
	var list string
	err = db.QueryRow("SELECT count(*) FROM sqlite_schema WHERE name = 'notes'").Scan(&tables)
	if tables > 0 {
		err = db.QueryRow("SELECT group_concat(body, ' ') FROM notes").Scan(&list)
	}
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("notes: %d %s", epoch, list)
}

// notesService is a service with databases, and the history of its clients.
type notesService struct {
	*service
	tempDir       string // outlasts the replicas, unlike a directory of s.T
	objects       *memoryStore
	clocks        *pausedClock // of the cluster and all replicas
	writtenAt     sync.Map     // the epoch of each note
	callbacks     atomic.Int64 // for starts
	alarmHandlers sync.Map     // see onAlarm
	alwaysArms    bool         // a note has an alarm even on a replica without --alarm

	mu       sync.Mutex
	replicas []*notesReplica
	history  map[string][]noteResult // by key
	shown    map[string]int          // the length of the longest list so far, by key
	rings    map[string][]ring
}

// notesReplica is a replica, and its connection to the store.
type notesReplica struct {
	*replica
	service  *notesService
	objects  *faultyStore
	appFault outage
}

// simulateNotes runs test with a service that has no replicas yet, and then checks the history.
func simulateNotes(t *testing.T, test func(*notesService)) {
	tempDir := memdir.New(t)
	t.Setenv("TMPDIR", tempDir)
	simulate(t, func(base *service) {
		s := &notesService{
			service: base,
			tempDir: tempDir,
			objects: &memoryStore{objects: map[string]storedObject{}},
			clocks:  &pausedClock{Clock: base.clock},
			history: map[string][]noteResult{},
			rings:   map[string][]ring{},
			shown:   map[string]int{},
		}
		s.clock = s.clocks
		s.memory = leasetest.NewMemory(s.clock)
		s.config.SQLite = "memory"
		s.config.SQLiteRetention = 0 // so that an object is deleted as soon as it is replaced
		test(s)
		s.checkHistory()
	})
}

// launch starts a replica without waiting for it.
func (s *notesService) launch() *notesReplica {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := &notesReplica{service: s, objects: &faultyStore{memoryStore: s.objects}}
	s.application = &notesApp{service: s, replica: r}
	s.databaseStore = r.objects
	r.replica = s.service.launch(1, leasetest.NewFaulty(s.memory))
	s.replicas = append(s.replicas, r)
	return r
}

func (s *notesService) start() *notesReplica {
	r := s.launch()
	s.await(r.name+" is ready", r.ready)
	return r
}

func (s *notesService) await(what string, holds func() bool) {
	s.Helper()
	deadline := time.Now().Add(5 * time.Minute)
	for !holds() {
		require.True(s, time.Now().Before(deadline), "timed out waiting until %s", what)
		time.Sleep(100 * time.Millisecond)
	}
}

// expireLeases moves all clocks past the end of every lease, without firing a timer.
func (s *notesService) expireLeases() { s.clocks.pause.Add(int64(s.config.TTL)) }

// loseHost ends the replica, which can neither release nor store anything more.
func (r *notesReplica) loseHost() {
	r.store.Partition()
	r.objects.inject("", reject)
	r.crash(errKilled)
	r.signal()
	// Its application must not serve the next request. Unlike synctest.Wait, a sleep allows concurrent callers.
	time.Sleep(time.Nanosecond)
}

// noteRequest is a write, or a read if it has no note.
type noteRequest struct {
	key   string
	style style
	note  string
}

type noteResult struct {
	noteRequest
	status    int  // 0 without a response
	succeeded bool // the client has received the list
	epoch     int
	list      []string
}

// do sends a request, and adds it to the history.
func (r *notesReplica) do(ctx context.Context, request noteRequest) noteResult {
	s := r.service
	s.mu.Lock()
	shownBefore := s.shown[request.key]
	s.mu.Unlock()

	status, line := r.fetchLine(ctx, request)
	list, succeeded := strings.CutPrefix(line, "notes:")
	result := noteResult{noteRequest: request, status: status, succeeded: succeeded}
	if succeeded {
		fields := strings.Fields(list)
		result.epoch, _ = strconv.Atoi(fields[0])
		result.list = fields[1:]
		assert.Positive(s, result.epoch)
		assert.GreaterOrEqual(s, len(result.list), shownBefore, "a response lacks an earlier write: %+v", result)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.shown[request.key] = max(s.shown[request.key], len(result.list))
	s.history[request.key] = append(s.history[request.key], result)
	return result
}

// fetchLine believes the first complete line of a response, however the response would end.
func (r *notesReplica) fetchLine(ctx context.Context, n noteRequest) (status int, line string) {
	request := r.request(fmt.Sprintf("/t/%s/%s?%s", n.key, n.style, n.note)).WithContext(ctx)
	if n.note != "" {
		request.Method = http.MethodPost // anybody may repeat a GET
	}
	if n.style == upgraded {
		request.Header.Set("Connection", "Upgrade")
		request.Header.Set("Upgrade", "websocket")
	}
	response, err := r.s.client.Do(request)
	if err != nil {
		return 0, ""
	}
	defer response.Body.Close()
	unbind := context.AfterFunc(ctx, func() { _ = response.Body.Close() }) // a WebSocket ignores ctx
	defer unbind()
	if notes := response.Header.Get("Notes"); notes != "" {
		return response.StatusCode, notes
	}
	line, err = bufio.NewReader(response.Body).ReadString('\n')
	if err != nil {
		line = response.Trailer.Get("Notes")
	}
	return response.StatusCode, line
}

// read returns the notes of a key. It retries until it succeeds.
func (r *notesReplica) read(key string) []string {
	r.s.Helper()
	var result noteResult
	r.service.await(r.name+" serves "+key, func() bool {
		result = r.do(r.s.Context(), noteRequest{key: key, style: plain})
		return result.succeeded
	})
	return result.list
}

// checkHistory compares all responses with what the store has after the loss of every replica.
func (s *notesService) checkHistory() {
	require.NotEmpty(s, s.history)
	for _, r := range s.replicas {
		r.loseHost()
	}
	if s.alwaysArms {
		s.config.Alarm = "/alarm"
	}
	last := s.start()
	if s.config.Alarm != "" {
		s.checkAlarms()
	}
	for key, results := range s.history {
		final := last.read(key)
		distinct := slices.Compact(slices.Sorted(slices.Values(final)))
		require.Len(s, final, len(distinct), "a write to %s was applied twice", key)
		for _, r := range results {
			if r.succeeded && r.note != "" {
				require.Contains(s, final, r.note, "an acknowledged write is lost: %+v", r)
			}
			if r.status == http.StatusServiceUnavailable {
				require.NotContains(s, final, r.note, "a rejected write was applied: %+v", r)
			}
			kept := slices.Equal(r.list, final[:min(len(r.list), len(final))])
			require.True(s, kept, "a response has shown a write that is lost: %+v, finally %v", r, final)
			if r.succeeded && len(r.list) < len(final) {
				next := final[len(r.list)]
				epoch, _ := s.writtenAt.Load(next)
				require.GreaterOrEqual(s, epoch, r.epoch, "the discarded write %s has appeared after %+v", next, r)
			}
		}
	}
}
