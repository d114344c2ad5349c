package realtest_test

import (
	"crypto/rand"
	"database/sql"
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/guard/sqlguard"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

// These tests cover the order in which PostgreSQL lets the transactions of a key pass the guard.

// statementOfVersion010 is the statement of version 0.1.0. Applications have copied it from the guide.
const statementOfVersion010 = `INSERT INTO leasenode_guard AS seen (lease_key, epoch) VALUES ($1, $2)
ON CONFLICT (lease_key) DO UPDATE SET epoch = greatest(seen.epoch, excluded.epoch)
RETURNING (SELECT seen.epoch FROM
  CAST(coalesce(nullif(current_setting('idle_in_transaction_session_timeout'), '0'), '30s') AS interval) AS idle,
  set_config('idle_in_transaction_session_timeout', ceil(1000 * extract(epoch FROM least(idle,
    greatest('1s', greatest(idle, '30s') - (clock_timestamp() - statement_timestamp())))))::text, true))`

// statementOfEE312879 is the statement of the next release, which added the advisory locks.
const statementOfEE312879 = `INSERT INTO leasenode_guard AS seen (lease_key, epoch)
SELECT k, e FROM (VALUES (CAST($1 AS text), CAST($2 AS bigint), 'leasenode_guard'::regclass::oid)) AS mine (k, e, t),
  pg_advisory_xact_lock(hashtext(t || k), hashtext(k || e)) AS turn,
  pg_advisory_xact_lock(hashtext(t || k), hashtext(k || '/' || turn)) AS queue
ON CONFLICT (lease_key) DO UPDATE SET epoch = greatest(seen.epoch, excluded.epoch)
RETURNING (SELECT seen.epoch FROM set_config('idle_in_transaction_session_timeout', CASE WHEN seen.epoch > $2 THEN '1s'
  ELSE coalesce(nullif(current_setting('idle_in_transaction_session_timeout'), '0'), '30s') END, true))`

func TestQueueInPostgreSQL(t *testing.T) {
	t.Parallel()
	d := patientPostgreSQL(t)
	t.Run("statement", func(t *testing.T) { testQueue(t, d, sqlguard.PostgreSQL.Statement()) })
	t.Run("function", func(t *testing.T) { testQueue(t, d, callFunction) })
	t.Run("unrelated locks", func(t *testing.T) { testUnrelatedLocks(t, d) })
}

func testQueue(t *testing.T, d database, current string) {
	// A restore raises the epoch by any amount.
	for _, epochs := range [][2]int64{{1, 2}, {1<<32 - 1, 1 << 32}, {7, 7 + 1<<50}, {1_800_000_000_000_001, lease.MaxEpoch}} {
		t.Run(fmt.Sprint("successor goes first ", epochs), func(t *testing.T) { testSuccessorGoesFirst(t, d, current, epochs) })
	}
	for version, released := range map[string]string{"0.1.0": statementOfVersion010, "ee312879": statementOfEE312879} {
		t.Run("former owner has the statement of "+version, func(t *testing.T) { testMixedStatements(t, d, released, current) })
		t.Run("successor has the statement of "+version, func(t *testing.T) { testMixedStatements(t, d, current, released) })
	}
}

// queue starts transactions that wait for one key.
type queue struct {
	database
	t       *testing.T
	key     string
	waiting int
	checks  sync.WaitGroup
}

func (d database) newQueue(t *testing.T) *queue {
	q := &queue{database: d, t: t, key: rand.Text()}
	t.Cleanup(q.checks.Wait)
	return q
}

// check runs statement in tx, and returns the key's highest epoch.
func (q *queue) check(tx *sql.Tx, statement string, epoch int64) (newest int64) {
	newest, err := newestEpoch(q.t.Context(), tx, statement, q.key, epoch)
	assert.NoError(q.t, err)
	return newest
}

// join returns once a new transaction is waiting in statement. When it has passed, then gets it and the key's highest
// epoch, and it is committed.
func (q *queue) join(statement string, epoch int64, then func(tx *sql.Tx, newest int64)) {
	tx := beginWith(q.t, q.session(q.t), "SET LOCAL application_name = '"+q.key+"'")
	q.checks.Go(func() {
		then(tx, q.check(tx, statement, epoch))
		_ = tx.Commit() // a busy machine can take longer than a stale transaction's limit
	})
	q.waiting++
	q.awaitWaiting(q.t, q.key, q.waiting)
}

// awaitWaiting returns once want sessions with the application_name name are waiting for a lock.
func (d database) awaitWaiting(t *testing.T, name string, want int) {
	observer := d.session(t)
	polltest.Eventually(t, polltest.Limit(), "the transactions wait", func() bool {
		const query = "SELECT count(*) FROM pg_stat_activity WHERE application_name = $1 AND wait_event_type = 'Lock'"
		var n int
		require.NoError(t, observer.QueryRowContext(t.Context(), query, name).Scan(&n))
		return n == want
	})
}

// The successor arrives last, but must wait only for the transaction that has the row. The older ones that are still
// waiting must not shorten its limit.
func testSuccessorGoesFirst(t *testing.T, d database, statement string, epochs [2]int64) {
	former, successor := epochs[0], epochs[1]
	for _, end := range []func(*sql.Tx) error{(*sql.Tx).Commit, (*sql.Tx).Rollback} {
		q := d.newQueue(t)
		first := beginWith(t, d.session(t))
		require.Equal(t, former, q.check(first, statement, former))
		for range 3 {
			q.join(statement, former, func(_ *sql.Tx, newest int64) { assert.Equal(t, successor, newest, "the former owner's result") })
		}
		q.join(statement, successor, func(tx *sql.Tx, newest int64) {
			assert.Equal(t, successor, newest, "the successor's result")
			assert.Equal(t, idleLimit, idleSetting(t, tx), "the successor's limit")
		})
		require.NoError(t, end(first))
		q.checks.Wait()
	}
}

// Each owner must wait for the other's transaction, and the former one must be stale once its successor has committed.
func testMixedStatements(t *testing.T, d database, former, successor string) {
	q := d.newQueue(t)
	first := beginWith(t, d.session(t))
	require.EqualValues(t, 9, q.check(first, former, 9))
	passed, commit := make(chan int64, 1), make(chan struct{})
	q.join(successor, 10, func(_ *sql.Tx, newest int64) {
		passed <- newest
		select {
		case <-commit:
		case <-t.Context().Done():
		}
	})
	require.NoError(t, first.Commit())
	require.EqualValues(t, 10, <-passed)

	q.waiting = 0
	q.join(former, 9, func(_ *sql.Tx, newest int64) { assert.EqualValues(t, 10, newest, "the former owner's result") })
	close(commit)
	q.checks.Wait()
}

// The check must not wait for another key, for the same key in another schema, or for the advisory locks that an
// application is likely to derive from the key.
func testUnrelatedLocks(t *testing.T, d database) {
	key := rand.Text()
	other := d.session(t, "CREATE SCHEMA other", "SET search_path = other", d.dialect.Schema())
	d.begin(t, other, key)
	d.begin(t, d.session(t), key+"1")
	d.session(t, fmt.Sprintf(`SELECT pg_advisory_lock(n), pg_advisory_lock(h), pg_advisory_lock(h, n), pg_advisory_lock(n, h),
		pg_advisory_lock(h, h) FROM hashtext('%s') AS h, generate_series(0, 2) AS n`, key))
	d.begin(t, d.session(t, "SET lock_timeout = '1s'"), key)
}
