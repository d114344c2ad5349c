// Package sqliteapp is the application that "bench sqlite" runs behind the proxies. It is written
// in Go because a slower application would hide the cost of the proxy.
//
// POST ?rows=N inserts N rows in one transaction, and GET reads the last row's ID. Both respond
// with the process ID and the epoch, and with that row's ID in [RowsHeader]. GET ?scan
// responds with the number of complete rows instead, for which it reads the whole database.
// POST ?rows=N&rewrite=M first gives M consecutive rows, at a random place, new content.
//
// POST ?arm=T sets the tenant's only alarm to the Unix millisecond T, and POST ?rows=N&move=T does so in the transaction
// of its rows. GET ?delivered responds with the number of alarms that have taken effect, and with [LatenessHeader].
//
// With [VariedVariable], it also waits before each response.
package sqliteapp

import (
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	_ "modernc.org/sqlite" // registers the driver
)

const (
	// Command is the first argument of the child process that calls [Serve].
	Command = "sqlite-app"
	// RowsHeader is the response header with the tenant's number of rows.
	RowsHeader = "Rows"
	// CallbackPath is the value for --callback. The start callback opens the database, and creates its table.
	CallbackPath = "/leasenode"
	// StoredRowBytes is the space that a row takes in the database: a quarter of a page.
	StoredRowBytes = 1024
	// VariedVariable, if it is set in the environment, delays the response to an alarm by 200 ms, as a webhook does, and
	// any other by 5 to 50 ms, also that to a health check. The delays take no CPU time.
	VariedVariable = "SQLITE_APP_VARIED"

	webhookDelay, leastDelay, mostDelay = 200 * time.Millisecond, 5 * time.Millisecond, 50 * time.Millisecond

	// rowBytes is the size of a row. Its content is random, so that it cannot be compressed.
	rowBytes = 1000

	pragmas = "?_pragma=busy_timeout(30000)&_pragma=journal_mode(wal)&_pragma=synchronous(normal)"
	schema  = `CREATE TABLE IF NOT EXISTS notes (id INTEGER PRIMARY KEY, body BLOB)`
	insert  = `WITH RECURSIVE series(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM series WHERE n < ?)
		INSERT INTO notes (body) SELECT randomblob(?) FROM series`
	rewrite = `UPDATE notes SET body = randomblob(?2) WHERE id IN (SELECT id FROM notes
		WHERE id > (SELECT abs(random() % max(1, (SELECT max(id) FROM notes) - ?1))) ORDER BY id LIMIT ?1)`
)

// Serve listens on $PORT until it fails. The databases are in localDir or, if that is empty, where
// Leasenode-Database says. With neither, the application has no state.
func Serve(localDir string) error {
	a := &app{localDir: localDir, isVaried: os.Getenv(VariedVariable) != ""}
	if path := os.Getenv("LEASENODE_DATABASE"); path != "" { // a leader must open it as it starts
		if _, err := a.database(path); err != nil {
			return err
		}
	}
	return http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), a)
}

type app struct {
	localDir string
	isVaried bool
	// databases maps a path to a function that opens it once. They stay open until the process exits.
	databases sync.Map
}

func (a *app) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if path := a.pathFor(r); isAboutAlarms(r) {
		if err := serveAlarms(w.Header(), r, path); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
	} else if path != "" {
		rows, err := a.execute(r, path)
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.Header().Set(RowsHeader, strconv.FormatInt(rows, 10))
	}
	switch {
	case a.isVaried && r.URL.Path == AlarmPath:
		time.Sleep(webhookDelay)
	case a.isVaried:
		time.Sleep(leastDelay + rand.N(mostDelay-leastDelay))
	}
	fmt.Fprintf(w, "%d %s", os.Getpid(), r.Header.Get("Leasenode-Epoch"))
}

// pathFor returns the path of the request's database, or "" if it has none.
func (a *app) pathFor(r *http.Request) string {
	key := r.Header.Get("Leasenode-Key")
	if a.localDir != "" && key != "" {
		return filepath.Join(a.localDir, key+".db")
	}
	return r.Header.Get("Leasenode-Database")
}

// execute returns the number of rows after the request.
func (a *app) execute(r *http.Request, path string) (rows int64, _ error) {
	db, err := a.database(path)
	if err != nil {
		return 0, err
	}
	switch {
	case r.URL.Path == CallbackPath:
		return 0, nil
	case r.URL.Query().Has("scan"):
		err := db.QueryRow(`SELECT count(*) FROM notes WHERE length(body) = ?`, rowBytes).Scan(&rows)
		return rows, err
	case r.Method == http.MethodGet:
		err := db.QueryRow(`SELECT coalesce(max(id), 0) FROM notes`).Scan(&rows)
		return rows, err
	}
	count, err := strconv.Atoi(r.URL.Query().Get("rows"))
	if err != nil {
		return 0, err
	}
	if tables, _ := strconv.Atoi(r.URL.Query().Get("tables")); tables > 1 {
		if _, err := db.Exec(furtherTables(tables - 1)); err != nil {
			return 0, err
		}
	}
	if changed, _ := strconv.Atoi(r.URL.Query().Get("rewrite")); changed > 0 {
		if _, err := db.Exec(rewrite, changed, rowBytes); err != nil {
			return 0, err
		}
	}
	if at := r.URL.Query().Get("move"); at != "" {
		return insertAndMoveAlarm(db, count, at)
	}
	result, err := db.Exec(insert, count, rowBytes)
	if err != nil {
		return 0, err
	}
	return result.LastInsertId()
}

// furtherTables returns a transaction that creates tables as an ORM would, each with an index.
func furtherTables(count int) string {
	var statements strings.Builder
	for i := range count {
		fmt.Fprintf(&statements, `CREATE TABLE IF NOT EXISTS model%d (id INTEGER PRIMARY KEY, name TEXT NOT NULL,
			created_at TEXT NOT NULL, note_id INTEGER REFERENCES notes (id));
			CREATE INDEX IF NOT EXISTS model%[1]d_note_id ON model%[1]d (note_id);`, i)
	}
	return "BEGIN; " + statements.String() + "COMMIT"
}

// database returns the database at path. Concurrent requests all call the function that was stored first, so the
// database is opened only once.
func (a *app) database(path string) (*sql.DB, error) {
	openOnce := sync.OnceValues(func() (*sql.DB, error) { return open(path) })
	first, _ := a.databases.LoadOrStore(path, openOnce)
	return first.(func() (*sql.DB, error))()
}

func open(path string) (*sql.DB, error) {
	db, err := sql.Open("sqlite", path+pragmas)
	if err != nil {
		return nil, err
	}
	db.SetMaxOpenConns(1) // writers queue here, instead of sleeping in SQLite's busy handler
	if _, err := db.Exec(schema); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return db, nil
}

// Create writes a new database with that many rows.
func Create(path string, rows int) error {
	db, err := sql.Open("sqlite", path+"?_pragma=journal_mode(off)&_pragma=synchronous(off)")
	if err != nil {
		return err
	}
	_, err = db.Exec(schema)
	if err == nil {
		_, err = db.Exec(insert, rows, rowBytes)
	}
	return errors.Join(err, db.Close())
}
