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
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

// This file has the helpers for this package's own SQLite connections. It also has [Dir.Load] and [Dir.Save], which
// read and write ordinary database files for an import or an export.

// busyTimeout is how long one attempt waits for a lock of the application.
const busyTimeout = 250 * time.Millisecond

// connect returns a pool of one connection, so that a transaction can span several calls of Exec.
//
// The application's SQLite may accept a schema that this one does not. With writable_schema, SQLite skips what it
// cannot parse.
func connect(path string) *sql.DB { return connectWith(path, "_pragma=writable_schema(ON)") }

// prepareToWrite turns fsync off for a connection that commits or checkpoints, because no copy is used after a crash.
//
// That pragma loads the schema. A copy deals only in pages, and parsing 50 tables would take longer than the rest of its
// start. So it first forbids expressions. The query by which SQLite reads the schema then fails, which writable_schema
// tolerates. The connection can still run pragmas and transactions, but no query.
func prepareToWrite(db *sql.DB) error {
	conn, err := db.Conn(context.Background())
	if err != nil {
		return err
	}
	defer conn.Close()
	if _, err := sqlite.Limit(conn, sqlite3.SQLITE_LIMIT_EXPR_DEPTH, 0); err != nil {
		return err
	}
	_, err = conn.ExecContext(context.Background(), "PRAGMA synchronous = OFF")
	return err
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

// Load copies a database into the directory, including the commits in its WAL.
func (d Dir) Load(ctx context.Context, path string) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if info.Size() == 0 { // SQLite would accept it, but it is probably a failed download
		return fmt.Errorf("%s is empty", path)
	}
	if err := d.backUp(ctx, path); err != nil {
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

// Check returns an error if SQLite finds the database corrupt.
func (d Dir) Check(ctx context.Context) error {
	tolerant := connect(d.Path())
	defer tolerant.Close()
	if _, err := tolerant.ExecContext(ctx, "SELECT max(sql) FROM sqlite_schema"); err != nil {
		return err
	}

	// The check cannot run if the schema, although intact, uses syntax or extensions that only the application has.
	db := connectWith(d.Path(), "")
	defer db.Close()
	if _, err := db.ExecContext(ctx, "SELECT 1 FROM sqlite_schema"); hasCode(err, sqlite3.SQLITE_CORRUPT) {
		return nil
	}
	var result string
	err := db.QueryRowContext(ctx, "PRAGMA quick_check(1)").Scan(&result)
	switch {
	case hasCode(err, sqlite3.SQLITE_ERROR):
		return nil
	case err == nil && result != "ok":
		return fmt.Errorf("the database is corrupt: %q", result)
	default:
		return err
	}
}

// Snapshot converts the database that was loaded to one file, whose epoch is zero.
func (d Dir) Snapshot(ctx context.Context) (catalog.File, error) {
	c := NewCopy(d, catalog.Epoch{}, Restored{}, time.Now)
	defer c.disconnect()
	if _, err := c.Attach(ctx); err != nil {
		return catalog.File{}, err
	}
	c.captured = State{} // even if the database is blank
	f, _, err := c.Capture(ctx)
	return f, err
}

// Save moves a restored database to path, which must be on the same file system. It first turns WAL mode off, so that
// the result is a single file.
func (d Dir) Save(path string) error {
	file, err := os.OpenFile(d.Path(), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	const formatVersionsOffset, rollbackJournal = 18, 1 // https://sqlite.org/fileformat2.html#the_database_header
	_, err = file.WriteAt([]byte{rollbackJournal, rollbackJournal}, formatVersionsOffset)
	if err := errors.Join(err, file.Chmod(0o600)); err != nil {
		return errors.Join(err, file.Close())
	}
	return atomicfile.Commit(file, path)
}
