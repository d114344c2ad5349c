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
	"strings"
	"sync/atomic"
	"time"

	sqlite3 "modernc.org/sqlite/lib"
)

// This file reads the table of a tenant's alarms. That parses the whole schema, which takes longer than a write. So a
// copy reads it again only after a capture that has changed the schema, or one of the table's pages.

// AlarmTable is the table whose column "at" has the times of the alarms.
const AlarmTable = "leasenode_alarms"

const (
	// MaxAlarms is how many of the earliest alarms are read, besides those with the same time as the last. Without those,
	// the result could stay the same while a handler deletes rows.
	MaxAlarms = 16 << 10
	// maxPendingAlarms is how many of those may be in the future. The table is read again when the last is due.
	maxPendingAlarms = 64
	// UnreadableTime makes an alarm due. Only its handler can tell whether it is.
	UnreadableTime = 1
)

// alarmQuery returns the times in milliseconds, which are NULL for the values that are no times.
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
	FROM main.` + AlarmTable + `)
WHERE `

// rangesByUnit divides all numbers so that each part is in the order of its times: negative seconds, Julian days, seconds,
// milliseconds, and those that are too large.
func rangesByUnit() []string {
	return []string{
		"at < 0", "at >= 0 AND at < 5373484.5", "at >= 5373484.5 AND at <= 253402300799",
		"at > 253402300799 AND at < 253402300800000", "at >= 253402300800000",
	}
}

// usesIndexQuery tells whether the table is large, has an index on "at", and has only numbers there. Text sorts after them,
// and not by time if its forms or offsets differ.
const usesIndexQuery = `
SELECT EXISTS (SELECT 1 FROM pragma_index_list(?1) AS list, pragma_index_info(list.name) AS part
		WHERE part.seqno = 0 AND part.name = 'at' COLLATE NOCASE AND NOT list.partial)
	AND EXISTS (SELECT 1 FROM main.` + AlarmTable + ` LIMIT 1 OFFSET 4 * ?2)
	AND NOT EXISTS (SELECT 1 FROM main.` + AlarmTable + ` WHERE at >= '')`

// lookUpQuery finds the table, or else one to which an ORM has given a similar name.
const lookUpQuery = `
SELECT name, rootpage FROM sqlite_schema
WHERE type IN ('table', 'view') AND replace(name, '_', '') LIKE '%leasenodealarm%'
ORDER BY name = ?1 COLLATE NOCASE DESC, name LIMIT 1`

// twinQuery finds such a table beside the right one. It is stricter, because an application may have an archive of alarms.
const twinQuery = `
SELECT name FROM sqlite_schema
WHERE type = 'table' AND (name LIKE '%leasenodealarm' OR name LIKE '%leasenodealarms' OR name LIKE 'leasenode_alarm') LIMIT 1`

// Alarms is the content of [AlarmTable].
type Alarms struct {
	Exists bool
	// Times has the earliest, in milliseconds since 1970. They are positive and in order. The caller must not change them.
	Times []int64
	// Problem says why the times of some or all rows cannot be read. Those count as [UnreadableTime]. Only a change to the
	// database can solve it.
	Problem error
}

// alarmWatch is the last read of the table, and what would outdate it.
type alarmWatch struct {
	alarms  Alarms
	schema  uint32          // its version
	pages   map[uint32]bool // of the table; nil stands for all
	expires int64           // when the last of the times that were read is due, if there are later ones; otherwise 0
}

// alarmChanges is safe for concurrent use.
type alarmChanges struct{ unread, ever atomic.Bool }

// alarmReader lets one read run at a time, beside the captures.
type alarmReader struct {
	lock     chan struct{} // a mutex, which is taken before that of the captures
	isClosed bool
}

// ReadAlarms reads a database that is not open, and has no WAL.
func (d Dir) ReadAlarms(ctx context.Context) (Alarms, error) {
	w, err := readAlarms(ctx, connectWith(d.Path(), readAsItIs), time.Time{})
	return w.alarms, err
}

// readAsItIs uses no WAL index, whose marks would make a copy seem used.
const readAsItIs = "immutable=1&_pragma=writable_schema(ON)"

// WatchAlarms enables the copy's other methods for alarms. It must precede [Copy.Attach], and any use of the database.
func (c *Copy) WatchAlarms(ctx context.Context) (err error) {
	c.WatchAlarmsFromCapture()
	if !c.version.IsZero() {
		*c.alarms, err = readAlarms(ctx, connectWith(c.Path(), readAsItIs), c.now())
	}
	return err
}

// WatchAlarmsFromCapture is like [Copy.WatchAlarms], but knows no alarm until the first capture.
func (c *Copy) WatchAlarmsFromCapture() {
	c.alarms, c.alarmReader.lock = &alarmWatch{}, make(chan struct{}, 1)
}

// AlarmsChanged reports whether a capture may have changed the alarms since they were last read.
func (c *Copy) AlarmsChanged() bool { return c.alarmChanges.unread.Load() }

// AlarmsEverChanged reports whether any capture may have changed them.
func (c *Copy) AlarmsEverChanged() bool { return c.alarmChanges.ever.Load() }

// Alarms returns the alarms as of the last capture, or later. It may be called at any time.
func (c *Copy) Alarms(ctx context.Context) (Alarms, error) {
	select {
	case c.alarmReader.lock <- struct{}{}:
		defer func() { <-c.alarmReader.lock }()
	case <-ctx.Done():
		return Alarms{}, context.Cause(ctx)
	}
	if c.alarmReader.isClosed {
		return Alarms{}, os.ErrClosed
	}
	hasExpired := c.alarms.expires != 0 && c.now().UnixMilli() >= c.alarms.expires
	if !c.AlarmsChanged() && !hasExpired {
		return c.alarms.alarms, nil
	}
	unlock := c.lockCaptures()
	c.alarms.pages = nil // any capture during the read calls for another
	c.alarmChanges.unread.Store(false)
	unlock()

	w, err := readAlarms(ctx, connect(c.Path()), c.now())
	if err != nil {
		c.alarmChanges.unread.Store(true)
		return Alarms{}, err
	}
	defer c.lockCaptures()()
	*c.alarms = w
	return w.alarms, nil
}

// stopWatchingAlarms waits for a read, because closing a connection could checkpoint a copy that was invalidated.
func (c *Copy) stopWatchingAlarms() {
	if c.alarms != nil {
		c.alarmReader.lock <- struct{}{}
		defer func() { <-c.alarmReader.lock }()
		c.alarmReader.isClosed = true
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
func readAlarms(ctx context.Context, db *sql.DB, now time.Time) (w alarmWatch, err error) {
	defer db.Close()
	// A transaction of database/sql would end in another goroutine, which could close the connection after this returns.
	if _, err := db.ExecContext(ctx, "BEGIN"); err != nil {
		return w, err
	}
	err = w.read(ctx, db, now.UnixMilli())
	for _, lasting := range []int{sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_TOOBIG} {
		if hasCode(err, lasting) {
			w.alarms.Times, w.alarms.Problem, err = []int64{UnreadableTime}, fmt.Errorf("cannot read %s: %w", AlarmTable, err), nil
		}
	}
	return w, err
}

func (w *alarmWatch) read(ctx context.Context, db *sql.DB, now int64) error {
	var schema int32
	if err := db.QueryRowContext(ctx, "PRAGMA schema_version").Scan(&schema); err != nil {
		return err
	}
	w.schema = uint32(schema)
	var name string
	var root int
	err := db.QueryRowContext(ctx, lookUpQuery, AlarmTable).Scan(&name, &root)
	if errors.Is(err, sql.ErrNoRows) {
		w.pages = map[uint32]bool{}
		return nil
	}
	if err != nil {
		return err
	}
	w.alarms.Exists = true
	switch {
	case root == 0:
		w.pages, w.alarms.Times = map[uint32]bool{}, []int64{UnreadableTime}
		w.alarms.Problem = fmt.Errorf("%s must be an ordinary table, and not a view or a virtual table", AlarmTable)
		return nil
	case !strings.EqualFold(name, AlarmTable):
		return w.readMisnamed(ctx, db, name)
	}
	if err := w.readTable(ctx, db, name, now); err != nil {
		return err
	}
	err = db.QueryRowContext(ctx, twinQuery).Scan(&name)
	if errors.Is(err, sql.ErrNoRows) {
		return nil
	}
	return cmp.Or(err, w.readMisnamed(ctx, db, name))
}

func (w *alarmWatch) readTable(ctx context.Context, db *sql.DB, name string, now int64) error {
	var usesIndex bool
	if err := db.QueryRowContext(ctx, usesIndexQuery, name, maxPendingAlarms).Scan(&usesIndex); err != nil {
		return cmp.Or(w.readPages(ctx, db, name), err)
	}
	if !usesIndex {
		return cmp.Or(w.readPages(ctx, db, name), w.readTimes(ctx, db, "at IS NOT NULL ORDER BY time", now))
	}
	// Listing the table's pages would take longer than to read it after each capture.
	for _, part := range rangesByUnit() {
		if err := w.readTimes(ctx, db, part+" ORDER BY at", now); err != nil {
			return err
		}
	}
	slices.Sort(w.alarms.Times)
	return nil
}

// readMisnamed counts a table with a wrong name as due while it has a row.
func (w *alarmWatch) readMisnamed(ctx context.Context, db *sql.DB, name string) error {
	w.alarms.Problem = fmt.Errorf("the table %.100q must be named %s; set that name explicitly in your ORM", name, AlarmTable)
	var hasRow bool
	err := db.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM main."`+strings.ReplaceAll(name, `"`, `""`)+`")`).Scan(&hasRow)
	if hasRow {
		w.alarms.Times = slices.Insert(w.alarms.Times, 0, UnreadableTime)
	}
	w.pages = nil
	return err
}

func (w *alarmWatch) readPages(ctx context.Context, db *sql.DB, table string) error {
	pages := map[uint32]bool{}
	var page uint32
	query := "SELECT pageno FROM dbstat WHERE name = '" + strings.ReplaceAll(table, "'", "''") + "'"
	err := scanRows(ctx, db, query, func() bool {
		pages[page] = true
		return true
	}, &page)
	if err == nil {
		w.pages = pages
	}
	return err
}

// readTimes adds the earliest of the rows that a clause selects, and puts in the order of their times.
func (w *alarmWatch) readTimes(ctx context.Context, db *sql.DB, clause string, now int64) error {
	var (
		at            sql.NullInt64
		value         string
		last          int64
		read, pending int
	)
	return scanRows(ctx, db, alarmQuery+clause, func() (more bool) {
		if !at.Valid {
			at.Int64 = UnreadableTime
		}
		if !at.Valid && w.alarms.Problem == nil {
			w.alarms.Problem = fmt.Errorf(
				"%s.at is %s, but must be in Unix seconds or milliseconds, or a date such as '2027-01-15 09:30:00'", AlarmTable, value)
		}
		if read >= MaxAlarms && at.Int64 != last {
			return false
		}
		w.alarms.Times, last, read = append(w.alarms.Times, at.Int64), at.Int64, read+1
		if last > max(now, UnreadableTime) {
			pending++
		}
		if pending == maxPendingAlarms {
			w.expires = min(cmp.Or(w.expires, last), last)
		}
		return pending < maxPendingAlarms
	}, &at, &value)
}

// scanRows calls visit after it has read each row into columns, until that returns false.
func scanRows(ctx context.Context, db *sql.DB, query string, visit func() (more bool), columns ...any) error {
	rows, err := db.QueryContext(ctx, query)
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.Next() {
		if err := rows.Scan(columns...); err != nil {
			return err
		}
		if !visit() {
			break
		}
	}
	return rows.Err()
}
