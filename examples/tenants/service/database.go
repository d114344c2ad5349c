package service

import (
	"context"
	"database/sql"
	"errors"
	"os"
	"path/filepath"

	_ "modernc.org/sqlite" // the driver
)

// Note is an immutable row.
type Note struct {
	// Number is the note's sequence number within its tenant, starting at 1.
	Number int `json:"number"`
	// Epoch is the lease epoch at which the note was written.
	Epoch uint64 `json:"epoch"`
	Name  string `json:"name"`
	Text  string `json:"text"`
}

// database is a local SQLite file. It is disposable: the checkpoint in the bucket is the durable
// copy.
type database struct {
	*sql.DB
	path string
}

// openDatabase restores a database in dir from a checkpoint, or creates an empty one if that is
// nil. It deletes anything that a previous lease left in dir.
func openDatabase(ctx context.Context, dir string, checkpoint []byte) (*database, error) {
	path := filepath.Join(dir, "notes.sqlite")
	if err := os.RemoveAll(dir); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	if err := os.WriteFile(path, checkpoint, 0o600); err != nil {
		return nil, err
	}

	db, err := sql.Open("sqlite", "file:"+path+"?_pragma=synchronous(off)")
	if err != nil {
		return nil, err
	}
	_, err = db.ExecContext(ctx, `CREATE TABLE IF NOT EXISTS notes
		(number INTEGER PRIMARY KEY, epoch INTEGER NOT NULL, name TEXT NOT NULL UNIQUE, text TEXT NOT NULL)`)
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return &database{DB: db, path: path}, nil
}

// checkpoint returns the database file. Call it only between transactions.
func (d *database) checkpoint() ([]byte, error) { return os.ReadFile(d.path) }

// add writes a note, unless one with that name exists. It reports whether the database may have changed.
func (d *database) add(ctx context.Context, n Note) (bool, error) {
	const insert = `INSERT INTO notes (epoch, name, text) VALUES (?, ?, ?) ON CONFLICT DO NOTHING`
	result, err := d.ExecContext(ctx, insert, n.Epoch, n.Name, n.Text)
	if err != nil {
		return true, err // the write may have succeeded
	}
	rows, err := result.RowsAffected()
	return rows > 0, err
}

// notes returns the note of that name, or all if it is empty.
func (d *database) notes(ctx context.Context, name string) ([]Note, error) {
	const query = `SELECT number, epoch, name, text FROM notes WHERE ? IN ('', name) ORDER BY number`
	rows, err := d.QueryContext(ctx, query, name)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	notes := []Note{}
	for rows.Next() {
		var n Note
		if err := rows.Scan(&n.Number, &n.Epoch, &n.Name, &n.Text); err != nil {
			return nil, err
		}
		notes = append(notes, n)
	}
	return notes, rows.Err()
}
