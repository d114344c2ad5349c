package realtest_test

import (
	"context"
	"crypto/rand"
	"database/sql"
	"sync"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/guard"
)

// To the database, a frozen owner is a connection that stays open and sends nothing. So these tests freeze an owner
// by leaving its transaction unused.

const (
	// idleLimit is the limit that the PostgreSQL statement sets.
	idleLimit = 30 * time.Second
	// successorTimeout leaves a busy machine time to apply that limit.
	successorTimeout = 2 * idleLimit
)

func TestFrozenOwnerInPostgreSQL(t *testing.T) {
	t.Parallel()
	d := postgreSQL(t)

	// Several subtests take idleLimit. With t.Parallel, only one per CPU would run at a time.
	var subtests sync.WaitGroup
	defer subtests.Wait()
	run := func(name string, test func(*testing.T)) { subtests.Go(func() { t.Run(name, test) }) }

	run("successor commits", func(t *testing.T) {
		testSuccessorCommits(t, d, d.session(t))
	})
	run("longer setting wins", func(t *testing.T) {
		tx := d.begin(t, d.session(t, "SET idle_in_transaction_session_timeout = '1h'"), rand.Text())
		_, err := d.session(t).ExecContext(t.Context(), "SELECT pg_sleep($1)", idleLimit.Seconds()+1)
		require.NoError(t, err)
		require.NoError(t, tx.Commit())
	})
	run("long statement is not cut", func(t *testing.T) {
		tx := d.begin(t, d.session(t), rand.Text())
		_, err := tx.ExecContext(t.Context(), "SELECT pg_sleep($1)", idleLimit.Seconds()+1)
		require.NoError(t, err)
		require.NoError(t, tx.Commit())
	})
	run("setting lasts for one transaction", func(t *testing.T) {
		for before, during := range map[string]string{"0": "30s", "20s": "20s", "1h": "1h"} {
			conn := d.session(t, "SET idle_in_transaction_session_timeout = '"+before+"'")
			key := rand.Text()
			for range 5 { // PostgreSQL can switch to a generic plan after five executions
				for _, end := range []func(*sql.Tx) error{(*sql.Tx).Commit, (*sql.Tx).Rollback} {
					tx := d.begin(t, conn, key)
					require.Equal(t, during, idleSetting(t, tx))
					require.NoError(t, end(tx))
					require.Equal(t, before, idleSetting(t, conn))
				}
			}
			_, err := conn.ExecContext(t.Context(), d.dialect.Statement(), key, 1)
			require.NoError(t, err)
			require.Equal(t, before, idleSetting(t, conn), "after the statement outside a transaction")
		}
	})
}

func TestFrozenOwnerInMySQL(t *testing.T) {
	t.Parallel()
	d := mySQL(t)

	t.Run("error names the settings", func(t *testing.T) {
		key := rand.Text()
		d.begin(t, d.session(t), key)
		tx, err := d.session(t, "SET SESSION innodb_lock_wait_timeout = 1").BeginTx(t.Context(), nil)
		require.NoError(t, err)
		defer func() { _ = tx.Rollback() }()
		err = d.dialect.Check(t.Context(), tx, guard.Token{Key: key, Epoch: 2})
		require.ErrorIs(t, err, &mysql.MySQLError{Number: 1205})
		require.Regexp(t, "paused owner.*idle_transaction_timeout.*wait_timeout", err.Error())
	})
	for _, setting := range []string{"wait_timeout", "idle_transaction_timeout"} {
		t.Run("successor commits with "+setting, func(t *testing.T) {
			if _, err := d.session(t).ExecContext(t.Context(), "SELECT @@"+setting); err != nil {
				t.Skipf("only MariaDB has this setting: %v", err)
			}
			testSuccessorCommits(t, d, d.session(t, "SET SESSION "+setting+" = 3"))
		})
	}
}

// testSuccessorCommits freezes an owner on conn after a write. Its successor must commit, and the write must be lost.
func testSuccessorCommits(t *testing.T, d database, conn *sql.Conn) {
	key := rand.Text()
	frozen := d.begin(t, conn, key)
	_, err := frozen.ExecContext(t.Context(), d.put, key, "1")
	require.NoError(t, err)

	ctx, cancel := context.WithTimeout(t.Context(), successorTimeout)
	defer cancel()
	successor := table{d, d.connect(t), sql.LevelDefault}
	require.NoError(t, successor.write(ctx, guard.Token{Key: key, Epoch: 2}, "2", func() {}))
	require.Error(t, frozen.Commit())
	require.EqualValues(t, 2, successor.stamped(t, key))
}

// session returns a connection on which the statements have run.
func (d database) session(t *testing.T, statements ...string) *sql.Conn {
	t.Helper()
	conn, err := d.connect(t).Conn(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	for _, statement := range statements {
		_, err := conn.ExecContext(t.Context(), statement)
		require.NoError(t, err)
	}
	return conn
}

// begin returns a transaction that has passed the check for key at epoch 1. It is rolled back when the test ends.
func (d database) begin(t *testing.T, conn *sql.Conn, key string) *sql.Tx {
	t.Helper()
	tx, err := conn.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	require.NoError(t, d.dialect.Check(t.Context(), tx, guard.Token{Key: key, Epoch: 1}))
	return tx
}

func idleSetting(t *testing.T, from rowQuerier) (value string) {
	t.Helper()
	require.NoError(t, from.QueryRowContext(t.Context(), "SHOW idle_in_transaction_session_timeout").Scan(&value))
	return value
}
