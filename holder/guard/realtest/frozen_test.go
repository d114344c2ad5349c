package realtest_test

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// To the database, a frozen owner is a connection that stays open and sends nothing. So these tests freeze an owner
// by leaving its transaction unused.

const (
	// idleLimit is the limit that the PostgreSQL statement sets.
	idleLimit = 30 * time.Second
	// staleLimit is its limit for a transaction with a stale token.
	staleLimit = time.Second
	// successorTimeout leaves a busy machine time to apply those limits.
	successorTimeout = 3 * idleLimit
	// poolSize is PgBouncer's default.
	poolSize = 20
)

// The successor may not end sessions here, so only the limits apply.
func TestFrozenOwnerInPostgreSQL(t *testing.T) {
	t.Parallel()
	d := patientPostgreSQL(t)

	// Several subtests take idleLimit. With t.Parallel, only one per CPU would run at a time.
	var subtests sync.WaitGroup
	defer subtests.Wait()
	run := func(name string, test func(*testing.T)) { subtests.Go(func() { t.Run(name, test) }) }

	run("pool with the default limit", func(t *testing.T) { testFrozenPool(t, d, d, "0") })
	run("pool with its own limit", func(t *testing.T) { testFrozenPool(t, d, d, "10s") })
	run("pool that fills PgBouncer", func(t *testing.T) { testFrozenPool(t, d, d.behindPgBouncer(t), "10s") })
	run("healthy pool", func(t *testing.T) { testHealthyPool(t, d, d) })
	run("healthy pool behind PgBouncer", func(t *testing.T) { testHealthyPool(t, d, d.behindPgBouncer(t)) })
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
		// PostgreSQL shows each of these in another unit.
		for _, before := range []time.Duration{0, 9500 * time.Millisecond, 20 * time.Second, 5 * time.Minute, time.Hour, 24 * time.Hour} {
			conn := d.session(t, fmt.Sprint("SET idle_in_transaction_session_timeout = ", before.Milliseconds()))
			key := rand.Text()
			for range 5 { // PostgreSQL can switch to a generic plan after five executions
				for _, end := range []func(*sql.Tx) error{(*sql.Tx).Commit, (*sql.Tx).Rollback} {
					tx := d.begin(t, conn, key)
					require.Equal(t, cmp.Or(before, idleLimit), idleSetting(t, tx))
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

// testFrozenPool freezes an owner with one transaction that has the row, and the rest of its pool waiting for it. The
// owners connect to via, which is d or a pooler. setting is the frozen one's idle_in_transaction_session_timeout.
func testFrozenPool(t *testing.T, d, via database, setting string) {
	key := rand.Text()
	var checks sync.WaitGroup
	defer checks.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	var pool []*sql.Tx
	for range poolSize {
		pool = append(pool, beginWith(t, via.session(t),
			"SET LOCAL application_name = '"+key+"'", "SET LOCAL idle_in_transaction_session_timeout = '"+setting+"'"))
	}
	successor := table{d, via.connect(t), sql.LevelDefault}
	observer := d.session(t)
	sessions := func(condition string) (n int) {
		query := "SELECT count(*) FROM pg_stat_activity WHERE application_name = $1 AND " + condition
		require.NoError(t, observer.QueryRowContext(t.Context(), query, key).Scan(&n))
		return n
	}

	frozen := pool[0]
	require.NoError(t, d.dialect.Check(ctx, frozen, guard.Token{Key: key, Epoch: 1}))
	_, err := frozen.ExecContext(ctx, d.put, key, "1")
	require.NoError(t, err)
	for _, tx := range pool[1:] {
		// The frozen owner does not act on the result.
		checks.Go(func() { _ = d.dialect.Check(ctx, tx, guard.Token{Key: key, Epoch: 1}) })
	}
	polltest.Eventually(t, idleLimit, "the pool waits for the row", func() bool { return sessions("wait_event_type = 'Lock'") == poolSize-1 })

	// One commit proves little, because it can get through between two of the frozen transactions.
	began := time.Now()
	limited, stop := context.WithTimeout(ctx, successorTimeout)
	defer stop()
	write := func() {
		err := successor.write(limited, guard.Token{Key: key, Epoch: 2}, "2", func() {})
		require.NoError(t, err, "%d sessions of the frozen owner are left", sessions("true"))
	}
	for sessions("true") > 0 {
		write()
	}
	for range poolSize {
		write()
	}
	t.Logf("the successor commits steadily after %v", time.Since(began))
	require.Error(t, frozen.Commit())
	require.EqualValues(t, 2, successor.stamped(t, key))
}

// testHealthyPool runs several rounds of a pool's transactions, of which the first queues behind a statement that takes
// longer than idleLimit. Each must keep its whole limit, and some are idle for longer than a stale one may be.
func testHealthyPool(t *testing.T, d, via database) {
	const rounds = 3
	key := rand.Text()
	clock := d.connect(t)
	work := func(tx *sql.Tx, limit, idle time.Duration) error {
		defer func() { _ = tx.Rollback() }()
		_, setErr := tx.ExecContext(t.Context(), fmt.Sprint("SET LOCAL idle_in_transaction_session_timeout = ", limit.Milliseconds()))
		checkErr := d.dialect.Check(t.Context(), tx, guard.Token{Key: key, Epoch: 1})
		var same bool
		limitErr := tx.QueryRowContext(t.Context(), "SELECT current_setting('idle_in_transaction_session_timeout') = $1",
			cmp.Or(limit, idleLimit).String()).Scan(&same)
		assert.True(t, same, "the transaction has its whole limit")
		_, idleErr := clock.ExecContext(t.Context(), "SELECT pg_sleep($1)", idle.Seconds())
		_, putErr := tx.ExecContext(t.Context(), d.put, key, "1")
		return errors.Join(setErr, checkErr, limitErr, idleErr, putErr, tx.Commit())
	}

	slow := d.begin(t, via.session(t), key)
	var workers sync.WaitGroup
	defer workers.Wait()
	for i := range poolSize {
		conn := via.session(t)
		var idle time.Duration
		if i < 3 {
			idle = staleLimit * 3 / 2
		}
		workers.Go(func() {
			for range rounds {
				tx, err := conn.BeginTx(t.Context(), nil)
				if assert.NoError(t, err) {
					assert.NoError(t, work(tx, time.Duration(i%2)*20*time.Second, idle))
				}
			}
		})
	}
	_, err := slow.ExecContext(t.Context(), "SELECT pg_sleep($1)", idleLimit.Seconds()+1)
	require.NoError(t, errors.Join(err, slow.Commit()))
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
	settings := []string{"wait_timeout"}
	var version string
	require.NoError(t, d.session(t).QueryRowContext(t.Context(), "SELECT version()").Scan(&version))
	if strings.Contains(version, "MariaDB") {
		settings = append(settings, "idle_transaction_timeout")
	}
	for _, setting := range settings {
		t.Run("successor commits with "+setting, func(t *testing.T) {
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
func (d database) session(t testing.TB, statements ...string) *sql.Conn {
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

// beginWith returns a transaction in which the statements have run. It is rolled back when the test ends.
func beginWith(t *testing.T, conn *sql.Conn, statements ...string) *sql.Tx {
	t.Helper()
	tx, err := conn.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	for _, statement := range statements {
		_, err := tx.ExecContext(t.Context(), statement)
		require.NoError(t, err)
	}
	return tx
}

func idleSetting(t *testing.T, from rowQuerier) time.Duration {
	t.Helper()
	const query = "SELECT setting FROM pg_settings WHERE name = 'idle_in_transaction_session_timeout'"
	var milliseconds int64
	require.NoError(t, from.QueryRowContext(t.Context(), query).Scan(&milliseconds))
	return time.Duration(milliseconds) * time.Millisecond
}
