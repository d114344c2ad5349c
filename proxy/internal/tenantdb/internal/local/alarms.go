package local

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"

	sqlite3 "modernc.org/sqlite/lib"
)

// This file reads the table of a tenant's alarms. That parses the whole schema, which takes longer than a write. So a
// copy reads it again only after a capture that has changed the schema, or one of the table's pages.

// AlarmTable is the table whose column "at" has the times of the alarms.
const AlarmTable = "leasenode_alarms"

// MaxAlarms is how many of the earliest alarms are read, besides those with the same time as the last. Without those, the
// result could stay the same while a handler deletes rows.
const MaxAlarms = 16 << 10

// alarmQuery returns the times in milliseconds, or else the values that are no times.
//
// A number beyond the year 9999 in seconds is in milliseconds. SQLite rounds a time to the nearest millisecond, so the
// query adds one. It would take 'now' and 'subsec' for times that never come.
const alarmQuery = `
SELECT max(1, 1 + CAST(round(1000 * unixepoch(value, 'auto', 'subsec')) AS INTEGER)) AS time, substr(quote(at), 1, 60)
FROM (
	SELECT at, CASE
		WHEN typeof(at) = 'blob' OR lower(at) IN ('now', 'subsec', 'subsecond') THEN NULL
		WHEN CAST(at AS REAL) > 253402300799 THEN CAST(at AS REAL) / 1000
		ELSE at END AS value
	FROM main.` + AlarmTable + ` WHERE at IS NOT NULL)
WHERE %s ORDER BY time LIMIT %d`

// Alarms is the content of [AlarmTable].
type Alarms struct {
	Exists bool
	// Times has the earliest, in milliseconds since 1970. They are positive and in order. The caller must not change them.
	Times []int64
	// Problem says why some or all rows are not among them. Only a change to the database can solve it.
	Problem error
}

// alarmWatch is the last read of the table, and what would outdate it.
type alarmWatch struct {
	alarms   Alarms
	schema   uint32          // its version
	pages    map[uint32]bool // of the table; nil stands for all
	isClosed bool
}

// alarmChanges is safe for concurrent use.
type alarmChanges struct{ unread, ever atomic.Bool }

// ReadAlarms reads a database that is not open, and has no WAL.
func (d Dir) ReadAlarms(ctx context.Context) (Alarms, error) {
	w, err := readAlarms(ctx, connectWith(d.Path(), readAsItIs))
	return w.alarms, err
}

// readAsItIs uses no WAL index, whose marks would make a copy seem used.
const readAsItIs = "immutable=1&_pragma=writable_schema(ON)"

// WatchAlarms enables the copy's other methods for alarms. It must precede [Copy.Attach], and any use of the database.
func (c *Copy) WatchAlarms(ctx context.Context) (err error) {
	c.alarms = &alarmWatch{}
	if !c.version.IsZero() {
		*c.alarms, err = readAlarms(ctx, connectWith(c.Path(), readAsItIs))
	}
	return err
}

// AlarmsChanged reports whether a capture may have changed the alarms since they were last read.
func (c *Copy) AlarmsChanged() bool { return c.alarmChanges.unread.Load() }

// AlarmsEverChanged reports whether any capture may have changed them.
func (c *Copy) AlarmsEverChanged() bool { return c.alarmChanges.ever.Load() }

// Alarms returns the alarms as of the last capture, or later. It may be called at any time, and delays the next capture.
func (c *Copy) Alarms(ctx context.Context) (Alarms, error) {
	select {
	case c.capturing <- struct{}{}:
		defer func() { <-c.capturing }()
	case <-ctx.Done():
		return Alarms{}, context.Cause(ctx)
	}
	if c.alarms.isClosed {
		return Alarms{}, os.ErrClosed
	}
	if c.AlarmsChanged() {
		w, err := readAlarms(ctx, connect(c.Path()))
		if err != nil {
			return Alarms{}, err
		}
		*c.alarms = w
		c.alarmChanges.unread.Store(false)
	}
	return c.alarms.alarms, nil
}

// stopWatchingAlarms waits for a read, because closing a connection could checkpoint a copy that was invalidated.
func (c *Copy) stopWatchingAlarms() {
	if c.alarms != nil {
		defer c.lockCaptures()()
		c.alarms.isClosed = true
	}
}

// noteAlarmChanges looks at the pages of a capture. A change to a table always rewrites a page that it has had before.
func (c *Copy) noteAlarmChanges(source pageSource) {
	w := c.alarms
	if w == nil || c.AlarmsChanged() {
		return
	}
	changed := w.pages == nil
	for number := range source.pageOffsets {
		changed = changed || w.pages[number]
	}
	if offset, hasHeader := source.pageOffsets[1]; hasHeader && !changed {
		const schemaVersionOffset = 40 // https://sqlite.org/fileformat2.html#the_database_header
		var field [4]byte
		_, err := source.wal.ReadAt(field[:], offset+schemaVersionOffset)
		changed = err != nil || binary.BigEndian.Uint32(field[:]) != w.schema
	}
	if changed {
		c.alarmChanges.ever.Store(true)
		c.alarmChanges.unread.Store(true)
	}
}

// readAlarms closes db.
func readAlarms(ctx context.Context, db *sql.DB) (w alarmWatch, err error) {
	defer db.Close()
	// A transaction of database/sql would end in another goroutine, which could close the connection after this returns.
	if _, err := db.ExecContext(ctx, "BEGIN"); err != nil {
		return w, err
	}
	err = w.read(ctx, db)
	for _, lasting := range []int{sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_TOOBIG} {
		if hasCode(err, lasting) {
			w.alarms.Times, w.alarms.Problem, err = nil, fmt.Errorf("cannot read %s: %w", AlarmTable, err), nil
		}
	}
	return w, err
}

func (w *alarmWatch) read(ctx context.Context, db *sql.DB) error {
	var schema int32
	if err := db.QueryRowContext(ctx, "PRAGMA schema_version").Scan(&schema); err != nil {
		return err
	}
	w.schema = uint32(schema)
	var name string
	var root int
	const lookUp = "SELECT name, rootpage FROM sqlite_schema WHERE type IN ('table', 'view') AND name = ? COLLATE NOCASE"
	err := db.QueryRowContext(ctx, lookUp, AlarmTable).Scan(&name, &root)
	if errors.Is(err, sql.ErrNoRows) || (err == nil && root == 0) {
		w.pages, w.alarms.Exists = map[uint32]bool{}, err == nil
		if w.alarms.Exists {
			w.alarms.Problem = errors.New(AlarmTable + " must be an ordinary table, and not a view or a virtual table")
		}
		return nil
	}
	if err != nil {
		return err
	}
	w.alarms.Exists = true

	pages := map[uint32]bool{}
	var page uint32
	if err := scanRows(ctx, db, "SELECT pageno FROM dbstat WHERE name = '"+name+"'", func() { pages[page] = true }, &page); err != nil {
		return err
	}
	w.pages = pages

	var time sql.NullInt64
	var value string
	add := func() { w.alarms.Times = append(w.alarms.Times, time.Int64) }
	err = scanRows(ctx, db, fmt.Sprintf(alarmQuery, "time IS NOT NULL", MaxAlarms), add, &time, &value)
	if last := time.Int64; err == nil && len(w.alarms.Times) == MaxAlarms {
		const unlimited = -1
		w.alarms.Times = w.alarms.Times[:slices.Index(w.alarms.Times, last)]
		err = scanRows(ctx, db, fmt.Sprintf(alarmQuery, fmt.Sprint("time = ", last), unlimited), add, &time, &value)
	}
	w.alarms.Times = slices.Clip(w.alarms.Times)
	return cmp.Or(err, scanRows(ctx, db, fmt.Sprintf(alarmQuery, "time IS NULL", 1), func() {
		w.alarms.Problem = fmt.Errorf("%s.at is %s, but must be in Unix seconds or milliseconds, or a date such as '2027-01-15 09:30:00'",
			AlarmTable, value)
	}, &time, &value))
}

// scanRows calls visit after it has read each row into columns.
func scanRows(ctx context.Context, db *sql.DB, query string, visit func(), columns ...any) error {
	rows, err := db.QueryContext(ctx, query)
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.Next() {
		if err := rows.Scan(columns...); err != nil {
			return err
		}
		visit()
	}
	return rows.Err()
}
