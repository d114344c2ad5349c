//go:build unix

package proxy_test

import (
	"database/sql"
	"hash/crc32"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

// With --alarm, the notes application sets an alarm with each note. A note such as "a@5s" says for when, and the others
// get up to maxAlarmDelay. The handler moves the due rows to the table "rung". Every test ends by checking, before any
// request reaches the last replica, that each stored alarm that is due has rung exactly once, and none early.
//
// The times of those others have mixed forms, and many are equal.

const maxAlarmDelay = 20 * time.Second

// alarmTime is the time of a row in milliseconds. Only the handler can read the form of Go's [time.Time.String].
const alarmTime = `CAST(round(CASE typeof(at)
	WHEN 'text' THEN 1000 * unixepoch(replace(at, ' +0000 UTC', ''), 'subsec') WHEN 'real' THEN 1000 * at ELSE at END) AS INTEGER)`

const alarmSchema = `CREATE TABLE IF NOT EXISTS leasenode_alarms (at, note);
	CREATE TABLE IF NOT EXISTS armed (note); CREATE TABLE IF NOT EXISTS rung (note, at, now);`

// noteStatements returns a transaction that adds a note, and its alarm if the service has those.
func (s *notesService) noteStatements(note string) (statements string, args []any) {
	statements = "BEGIN; CREATE TABLE IF NOT EXISTS notes (body); INSERT INTO notes VALUES (?1);"
	if !s.alwaysArms && s.config.Alarm == "" {
		return statements + "COMMIT", []any{note}
	}
	_, text, _ := strings.Cut(note, "@")
	statements += alarmSchema + "INSERT INTO armed VALUES (?1); INSERT INTO leasenode_alarms VALUES (?2, ?1); COMMIT"
	if delay, err := time.ParseDuration(text); err == nil {
		return statements, []any{note, time.Now().Add(delay).UnixMilli()}
	}
	hash := crc32.ChecksumIEEE([]byte(note))
	at := time.Now().Add(time.Duration(hash) * time.Millisecond % maxAlarmDelay).Truncate(time.Millisecond)
	if hash>>16%2 == 0 {
		at = at.Truncate(5 * time.Second)
	}
	forms := []any{at.UnixMilli(), float64(at.UnixMilli()) / 1000, at.In(time.FixedZone("", -7*3600)).Format(time.RFC3339Nano)}
	return statements, []any{note, forms[hash>>20%3]}
}

// ring is a call of the alarm handler.
type ring struct {
	at      time.Time
	replica string
}

func (a *notesApp) ring(w http.ResponseWriter, r *http.Request) {
	s, key := a.service, r.Header.Get("Leasenode-Key")
	assert.Contains(s, []string{"/alarm", "/notes.Notes/Ring"}, r.URL.Path)
	s.mu.Lock()
	s.rings[key] = append(s.rings[key], ring{time.Now(), a.replica.name})
	s.mu.Unlock()
	if handler, found := s.alarmHandlers.Load(key); found {
		if isDone := handler.(func(*notesReplica, *http.Request) bool)(a.replica, r); isDone {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
	}
	const due = "FROM leasenode_alarms WHERE " + alarmTime + " <= ?1 AND note NOT LIKE 'stuck%';"
	err := a.exec(r, "BEGIN IMMEDIATE; INSERT INTO rung SELECT note, "+alarmTime+", ?1 "+due+"DELETE "+due+"COMMIT", time.Now().UnixMilli())
	if err != nil {
		w.WriteHeader(http.StatusInternalServerError)
	}
}

func (a *notesApp) exec(r *http.Request, statements string, args ...any) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	db, _ := sql.Open("sqlite", r.Header.Get("Leasenode-Database")+"?_pragma=synchronous(OFF)")
	defer db.Close()
	_, err := db.Exec(statements, args...)
	return err
}

// onAlarm makes the application call handler first, and fail if that returns true.
func (s *notesService) onAlarm(key string, handler func(*notesReplica, *http.Request) bool) {
	s.alarmHandlers.Store(key, handler)
}

// startBehind starts a replica whose application calls before for each request.
func (s *notesService) startBehind(before func(*notesApp, http.ResponseWriter, *http.Request)) *notesReplica {
	r := &notesReplica{service: s, objects: &faultyStore{memoryStore: s.objects}}
	app := &notesApp{service: s, replica: r}
	s.databaseStore = r.objects
	s.application = http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		before(app, w, request)
		app.ServeHTTP(w, request)
	})
	r.replica = s.service.launch(1, leasetest.NewFaulty(s.memory))
	s.replicas = append(s.replicas, r)
	s.await(r.name+" is ready", r.ready)
	return r
}

func (s *notesService) ringsOf(key string) []ring {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.rings[key]
}

// checkAlarms follows the start of the last replica.
func (s *notesService) checkAlarms() {
	s.alarmHandlers.Clear()
	dueAt := time.Now().Add(maxAlarmDelay)
	time.Sleep(maxAlarmDelay + 3*s.config.TTL)
	s.await("no alarms are suspended", func() bool {
		page, err := s.memory.List(s.Context(), lease.ListRequest{Prefix: "replicas/tenants/quarantine/"})
		require.NoError(s, err)
		return !slices.ContainsFunc(page.Results, func(r lease.Result) bool { return page.Now.Sub(r.Record.LeaseUntil) < 3*time.Second })
	})
	store := tenantdb.NewStore(&faultyStore{memoryStore: s.objects}, s.config.Service)
	for key := range s.history {
		request := tenantdb.ExportRequest{Key: s.config.Service + "/" + key, Path: filepath.Join(s.tempDir, key+".db")}
		_, err := store.Export(s.Context(), request)
		require.NoError(s, err)
		db, _ := sql.Open("sqlite", request.Path)
		defer db.Close()
		for problem, query := range map[string]string{
			"has not rung":   "SELECT note FROM leasenode_alarms WHERE " + alarmTime + " < ?1 AND note NOT LIKE 'stuck%'",
			"has rung early": "SELECT note FROM rung WHERE now < at AND ?1",
			"has rung twice": "SELECT note FROM rung WHERE ?1 GROUP BY note HAVING count(*) > 1",
			"is lost":        "SELECT note FROM armed WHERE ?1 EXCEPT SELECT note FROM rung EXCEPT SELECT note FROM leasenode_alarms",
		} {
			var note string
			err := db.QueryRow(query, dueAt.UnixMilli()).Scan(&note)
			require.ErrorIs(s, err, sql.ErrNoRows, "the alarm %s of %s %s", note, key, problem)
		}
	}
}
