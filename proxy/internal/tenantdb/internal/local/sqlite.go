package local

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"os"
	"runtime"
	"time"

	"modernc.org/sqlite"
	sqlite3 "modernc.org/sqlite/lib"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
)

// This file has the helpers for this package's own SQLite connections. It also has [Dir.Load] and [Dir.Save], which
// read and write ordinary database files for an import or an export.

// busyTimeout is how long one attempt waits for a lock of the application.
const busyTimeout = 250 * time.Millisecond

// connect returns a pool of one connection, so that a transaction can span several calls of Exec. It never
// calls fsync, because no copy is used after a crash.
func connect(path string) *sql.DB {
	return connectWith(path, "_pragma=synchronous(OFF)")
}

func connectWith(path, options string) *sql.DB {
	name := fmt.Sprintf("file:%s?_pragma=busy_timeout(%d)&%s",
		url.PathEscape(path), busyTimeout.Milliseconds(), options)
	db, _ := sql.Open("sqlite", name) // the first statement reports errors
	db.SetMaxOpenConns(1)
	return db
}

// hasCode reports whether err has a primary result code of SQLite, which is the low byte of the extended one.
func hasCode(err error, primary int) bool {
	failure, ok := errors.AsType[*sqlite.Error](err)
	return ok && failure.Code()&0xff == primary
}

func isBusy(err error) bool { return hasCode(err, sqlite3.SQLITE_BUSY) }

// unlessBusy returns err, or nil if it only says that another connection has a lock.
func unlessBusy(err error) error {
	if isBusy(err) {
		return nil
	}
	return err
}

// lockEagerly takes the write lock by beginning a write transaction, or fails with SQLITE_BUSY after busyTimeout.
//
// An application that runs one transaction after another frees the lock only for an instant. SQLite's own wait
// sleeps between attempts, and would miss that. So lockEagerly turns that wait off, and retries without sleeping.
func lockEagerly(db *sql.DB) error {
	if _, err := db.Exec("PRAGMA busy_timeout = 0"); err != nil {
		return err
	}
	defer db.Exec(fmt.Sprint("PRAGMA busy_timeout = ", busyTimeout.Milliseconds()))

	began := time.Now()
	for {
		_, err := db.Exec("BEGIN IMMEDIATE")
		if !isBusy(err) || time.Since(began) >= busyTimeout {
			return err
		}
		runtime.Gosched()
	}
}

// Load copies a database into the directory, including the commits in its WAL, and checks it.
func (d Dir) Load(ctx context.Context, path string) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if info.Size() == 0 { // SQLite would accept it, but it is probably a failed download
		return fmt.Errorf("%s is empty", path)
	}
	err = d.backUp(ctx, path)
	if err == nil {
		err = d.check(ctx)
	}
	if err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	return nil
}

// backUp copies the database at path into the directory, with SQLite's backup API. VACUUM INTO would be
// simpler, but would change row IDs, and need the application's collations.
func (d Dir) backUp(ctx context.Context, path string) error {
	source := connectWith(path, "mode=ro")
	defer source.Close()
	// If the file is unusable, a query gives a clearer error than the backup does.
	if _, err := source.ExecContext(ctx, "PRAGMA schema_version"); err != nil {
		return err
	}

	conn, err := source.Conn(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()

	type backupSource interface {
		NewBackup(path string) (*sqlite.Backup, error)
	}
	return conn.Raw(func(conn any) error {
		backup, err := conn.(backupSource).NewBackup(d.Path())
		if err != nil {
			return err
		}
		if _, err := backup.Step(-1); err != nil { // -1 means all pages
			_ = backup.Finish() // it repeats the error
			return err
		}
		return backup.Finish()
	})
}

// check returns an error if SQLite finds the database corrupt.
func (d Dir) check(ctx context.Context) error {
	db := connect(d.Path())
	defer db.Close()
	var result string
	err := db.QueryRowContext(ctx, "PRAGMA quick_check(1)").Scan(&result)
	switch {
	case hasCode(err, sqlite3.SQLITE_ERROR):
		// The check cannot run, because the schema uses an extension that only the application has.
		return nil
	case err == nil && result != "ok":
		return fmt.Errorf("the database is corrupt: %q", result)
	default:
		return err
	}
}

// Save moves the database to path, which must be on the same file system. It first turns WAL mode off, so that the
// result is a single file.
func (d Dir) Save(ctx context.Context, path string) error {
	db := connect(d.Path())
	_, err := db.ExecContext(ctx, "PRAGMA journal_mode = DELETE")
	closeErr := db.Close()
	chmodErr := os.Chmod(d.Path(), 0o600)
	if err := errors.Join(err, closeErr, chmodErr); err != nil {
		return err
	}
	file, err := os.OpenFile(d.Path(), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	return atomicfile.Commit(file, path)
}
