package sqliteapp

import (
	"database/sql"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"
)

const (
	// AlarmPath is the value for --alarm. Its handler takes every alarm, even one that is not due, so that an early call shows.
	AlarmPath = "/alarm"
	// LatenessHeader is the response header with the lateness of the tenant's latest alarm, in nanoseconds.
	LatenessHeader = "Lateness"

	alarmSchema = `CREATE TABLE IF NOT EXISTS leasenode_alarms (id INTEGER PRIMARY KEY, at INTEGER);
		CREATE TABLE IF NOT EXISTS delivered (lateness INTEGER);`
	setAlarm  = `REPLACE INTO leasenode_alarms VALUES (1, ?)`
	takeAlarm = `INSERT INTO delivered SELECT %d - at * 1000000 FROM leasenode_alarms; DELETE FROM leasenode_alarms;`
)

func isAboutAlarms(r *http.Request) bool {
	return r.URL.Path == AlarmPath || r.URL.Query().Has("arm") || r.URL.Query().Has("delivered")
}

// serveAlarms opens the database for this request only, because there can be more tenants than file descriptors.
func serveAlarms(header http.Header, r *http.Request, path string) (err error) {
	arrived := time.Now()
	db, err := sql.Open("sqlite", path+pragmas)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()

	switch query := r.URL.Query(); {
	case r.URL.Path == AlarmPath:
		_, err = db.Exec("BEGIN IMMEDIATE;" + fmt.Sprintf(takeAlarm, arrived.UnixNano()) + "COMMIT")
	case query.Has("arm"):
		_, err = db.Exec("BEGIN IMMEDIATE;"+alarmSchema+setAlarm+"; COMMIT", query.Get("arm"))
	default:
		var count, lateness int64
		err = db.QueryRow(`SELECT count(*), coalesce(max(lateness), 0) FROM delivered`).Scan(&count, &lateness)
		header.Set(RowsHeader, strconv.FormatInt(count, 10))
		header.Set(LatenessHeader, strconv.FormatInt(lateness, 10))
	}
	return err
}

// insertAndMoveAlarm does both in one transaction, and returns the number of rows.
func insertAndMoveAlarm(db *sql.DB, count int, at string) (rows int64, _ error) {
	tx, err := db.Begin()
	if err != nil {
		return 0, err
	}
	defer func() { _ = tx.Rollback() }()
	if _, err := tx.Exec(setAlarm, at); err != nil {
		return 0, err
	}
	result, err := tx.Exec(insert, count, rowBytes)
	if err != nil {
		return 0, err
	}
	rows, err = result.LastInsertId()
	return rows, errors.Join(err, tx.Commit())
}
