package sqlguard

import (
	"context"
	"database/sql"
	"fmt"

	"github.com/leasenode/leasenode/holder/guard"
)

// Dialect is a kind of database.
type Dialect int

// The dialects.
const (
	// PostgreSQL is version 9.5 or later.
	PostgreSQL Dialect = iota + 1
	// MySQL is MySQL or MariaDB, with the engine InnoDB.
	MySQL
	// SQLite is version 3.35 or later.
	SQLite
)

// Schema returns the statement that creates the table of the guard unless it exists. Run it with
// your other migrations.
//
// Keys are compared byte by byte: the usual collations of MySQL would take "a", "A" and "a " for
// one.
func (d Dialect) Schema() string {
	switch d {
	case PostgreSQL:
		return `CREATE TABLE IF NOT EXISTS leasenode_guard (lease_key text COLLATE "C" PRIMARY KEY, epoch bigint NOT NULL)`
	case MySQL:
		return `CREATE TABLE IF NOT EXISTS leasenode_guard (lease_key varbinary(512) PRIMARY KEY, epoch bigint NOT NULL) ENGINE=InnoDB`
	case SQLite:
		return `CREATE TABLE IF NOT EXISTS leasenode_guard (lease_key text PRIMARY KEY, epoch integer NOT NULL) WITHOUT ROWID`
	default:
		panic(d.unknown())
	}
}

// Statement returns the statement of [Dialect.Check], for those who do not use database/sql. Its
// arguments are the key and the epoch; in MySQL, the epoch twice. The newest epoch that the
// database has seen is the only column of its only row; in MySQL, it is the id of the last insert.
// Give it to [guard.Token.CheckAgainst].
//
// In all three databases the statement locks the row for writing until the transaction ends, also
// if the token is too old and nothing changes, and it works on the latest committed row, not on one
// that the transaction has seen before:
//
//   - PostgreSQL waits for the transaction that has the row, or is inserting it. Then, under READ
//     COMMITTED, ON CONFLICT DO UPDATE works on what that one has committed. Under REPEATABLE READ
//     and SERIALIZABLE it fails with SQLSTATE 40001 if that has changed since the caller's first
//     statement. It has, since each check writes the row, also under an equal token.
//   - MySQL does the same under each level: ON DUPLICATE KEY UPDATE is a locking read, which
//     ignores the transaction's snapshot. LAST_INSERT_ID(x) returns x to the client, so that no
//     second statement has to read the row. The number of changed rows would not do: it is 0 for an
//     equal token and for an older one.
//   - SQLite has one lock for writing, for the whole database. If the transaction has read before,
//     and another one has written since, the statement fails with SQLITE_BUSY at once.
func (d Dialect) Statement() string {
	switch d {
	case PostgreSQL:
		return `INSERT INTO leasenode_guard AS seen (lease_key, epoch) VALUES ($1, $2)
ON CONFLICT (lease_key) DO UPDATE SET epoch = greatest(seen.epoch, excluded.epoch) RETURNING epoch`
	case MySQL:
		return `INSERT INTO leasenode_guard (lease_key, epoch) VALUES (?, LAST_INSERT_ID(?))
ON DUPLICATE KEY UPDATE epoch = LAST_INSERT_ID(greatest(epoch, ?))`
	case SQLite:
		return `INSERT INTO leasenode_guard (lease_key, epoch) VALUES (?, ?)
ON CONFLICT (lease_key) DO UPDATE SET epoch = max(epoch, excluded.epoch) RETURNING epoch`
	default:
		panic(d.unknown())
	}
}

func (d Dialect) unknown() string { return fmt.Sprintf("sqlguard: dialect %d is unknown", int(d)) }

// Check admits the writes of tx under token: the row of the key has its epoch now, and no
// transaction with another token of the key can be admitted before tx has ended.
//
// Call it first in the transaction. What tx reads after it is final: an older owner can no longer
// change it. What tx has read before may be out of date. A rollback to a savepoint from before the
// call undoes it, and so does a statement that commits implicitly, as DDL does in MySQL: call it
// again after.
//
// Errors: a [*guard.StaleError] if a newer token was seen, and a *lease.InvalidError for a token
// that no lease has: roll back, and do not try again. Any other is of the database: roll back, and
// try again if it is a deadlock, a conflict (SQLSTATE 40001) or SQLITE_BUSY.
func (d Dialect) Check(ctx context.Context, tx *sql.Tx, token guard.Token) error {
	if err := token.Validate(); err != nil {
		return err
	}
	newest, err := d.raise(ctx, tx, token)
	if err == nil && newest < int64(token.Epoch) {
		err = fmt.Errorf("database returned %d as the newest epoch: it is incompatible with this dialect", newest)
	}
	if err != nil {
		return fmt.Errorf("check epoch %d of %q: %w", token.Epoch, token.Key, err)
	}
	return token.CheckAgainst(uint64(newest))
}

// raise returns the newest epoch that the database has seen for the key of token, that of token
// included. A valid epoch fits into an int64.
func (d Dialect) raise(ctx context.Context, tx *sql.Tx, token guard.Token) (newest int64, err error) {
	epoch := int64(token.Epoch)
	if d != MySQL {
		err = tx.QueryRowContext(ctx, d.Statement(), token.Key, epoch).Scan(&newest)
		return newest, err
	}
	result, err := tx.ExecContext(ctx, d.Statement(), token.Key, epoch, epoch)
	if err != nil {
		return 0, err
	}
	return result.LastInsertId()
}
