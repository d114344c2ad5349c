package realtest_test

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/guard/sqlguard"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

// These tests cover which sessions a successor ends in PostgreSQL, and which it spares.

// callFunction is what the guide tells users of other languages to run.
const callFunction = "SELECT leasenode_check($1, $2)"

// checker is a form of the check. It returns a StaleError for a stale token.
type checker func(context.Context, *sql.Tx, guard.Token) error

func checkWith(statement string) checker {
	return func(ctx context.Context, tx *sql.Tx, token guard.Token) error {
		newest, err := newestEpoch(ctx, tx, statement, token.Key, int64(token.Epoch))
		if err != nil {
			return err
		}
		return token.CheckAgainst(uint64(newest))
	}
}

// newestEpoch returns the key's highest epoch, which the function must put in an error if the caller's is lower.
func newestEpoch(ctx context.Context, from rowQuerier, statement, key string, epoch int64) (newest int64, err error) {
	err = from.QueryRowContext(ctx, statement, key, epoch).Scan(&newest)
	if err == nil && statement == callFunction && newest != epoch {
		return 0, fmt.Errorf("the function has returned %d for epoch %d, and raised no error", newest, epoch)
	}
	if stale, ok := errors.AsType[*pgconn.PgError](err); ok && stale.Code == "LN001" {
		_, err = fmt.Sscan(stale.Message[strings.LastIndex(stale.Message, " "):], &newest)
	}
	return newest, err
}

// currentCheckers returns the forms of the check that end sessions.
func currentCheckers() map[string]checker {
	return map[string]checker{"Check": sqlguard.PostgreSQL.Check, "function": checkWith(callFunction)}
}

// owner is a process that writes at one epoch.
type owner struct {
	database
	check checker
	token guard.Token
}

// at returns an owner of the same key at another epoch.
func (o owner) at(epoch uint64) owner {
	o.token.Epoch = epoch
	return o
}

// commit runs the statements and the check in a transaction.
func (o owner) commit(t *testing.T, statements ...string) error {
	tx := beginWith(t, o.session(t), statements...)
	defer func() { _ = tx.Rollback() }()
	ctx, cancel := context.WithTimeout(t.Context(), idleLimit)
	defer cancel()
	if err := o.check(ctx, tx, o.token); err != nil {
		return err
	}
	return tx.Commit()
}

// freeze returns transactions of which the first has passed the check, and the others are waiting in it. They are old
// enough to be ended, and no timeout ends them.
func (o owner) freeze(t *testing.T, workers int) []*sql.Tx {
	name := rand.Text()
	var checks sync.WaitGroup
	t.Cleanup(checks.Wait)
	var pool []*sql.Tx
	for range workers {
		pool = append(pool, beginWith(t, o.session(t),
			"SET LOCAL application_name = '"+name+"'", "SET LOCAL idle_in_transaction_session_timeout = '1h'"))
	}
	require.NoError(t, o.check(t.Context(), pool[0], o.token))
	for _, tx := range pool[1:] {
		checks.Go(func() { _ = o.check(t.Context(), tx, o.token) })
	}
	observer := o.session(t)
	polltest.Eventually(t, idleLimit, "the transactions wait, and are older than 1 s", func() bool {
		const query = `SELECT count(*) FROM pg_stat_activity WHERE application_name = $1 AND xact_start < now() - interval '1s'
			AND (wait_event_type = 'Lock' OR state = 'idle in transaction' AND backend_xid IS NOT NULL)`
		var n int
		require.NoError(t, observer.QueryRowContext(t.Context(), query, name).Scan(&n))
		return n == workers
	})
	return pool
}

// requireWaits checks that the check waits for a lock, and does not fail for any other reason.
func (o owner) requireWaits(t *testing.T, statements ...string) {
	t.Helper()
	var failure *pgconn.PgError
	require.ErrorAs(t, o.commit(t, append(statements, "SET LOCAL lock_timeout = '100ms'")...), &failure)
	require.Equal(t, "55P03", failure.Code, failure.Message)
}

// requireEnds checks that the owner commits without waiting for pool, none of whose transactions survives.
func (o owner) requireEnds(t *testing.T, pool []*sql.Tx, statements ...string) {
	t.Helper()
	require.NoError(t, o.commit(t, statements...))
	for i, tx := range pool {
		require.Error(t, tx.Commit(), "transaction %d", i)
	}
}

// concurrently runs subtests that mostly wait. With t.Parallel, only one per CPU would run at a time.
func concurrently(t *testing.T, tests map[string]func(*testing.T)) {
	var subtests sync.WaitGroup
	for name, test := range tests {
		subtests.Go(func() { t.Run(name, test) })
	}
	subtests.Wait()
}

func TestSuccessorEndsLostTransactionsInPostgreSQL(t *testing.T) {
	t.Parallel()
	admin := postgreSQL(t)
	d := admin.newRole(t, "app")

	for name, check := range currentCheckers() {
		// newOwner returns the owner of a new key, which has committed once.
		newOwner := func(t *testing.T, via database) owner {
			o := owner{via, check, guard.Token{Key: rand.Text(), Epoch: 5}}
			require.NoError(t, o.commit(t))
			return o
		}
		takeOver := func(t *testing.T, lost owner, epoch uint64, statements ...string) {
			successor := owner{lost.database, check, guard.Token{Key: lost.token.Key, Epoch: epoch}}
			successor.requireEnds(t, lost.freeze(t, 4), statements...)
			require.Equal(t, &guard.StaleError{Key: lost.token.Key, Epoch: lost.token.Epoch, Newest: epoch}, lost.commit(t))
		}
		tests := map[string]func(*testing.T){
			"next epoch":       func(t *testing.T) { takeOver(t, newOwner(t, d), 6) },
			"after a restore":  func(t *testing.T) { takeOver(t, newOwner(t, d), lease.MaxEpoch) },
			"behind PgBouncer": func(t *testing.T) { takeOver(t, newOwner(t, d.behindPgBouncer(t)), 6) },
			"serializable": func(t *testing.T) {
				takeOver(t, newOwner(t, d), 6, "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
			},
			"predecessor has never committed": func(t *testing.T) { takeOver(t, newOwner(t, d).at(8), 9) },
			"key has no row": func(t *testing.T) {
				takeOver(t, owner{d, check, guard.Token{Key: rand.Text(), Epoch: 1}}, 2)
			},
			"lost owner has the statement of ee312879": func(t *testing.T) {
				lost := newOwner(t, d)
				lost.check = checkWith(statementOfEE312879)
				takeOver(t, lost, 6)
			},
			"another worker of the successor is already waiting": func(t *testing.T) {
				lost := newOwner(t, d)
				pool := lost.freeze(t, 2)
				q := d.newQueue(t)
				q.key = lost.token.Key
				q.join(statementOfEE312879, 6, func(_ *sql.Tx, newest int64) { assert.EqualValues(t, 6, newest) })
				lost.at(6).requireEnds(t, pool)
			},
		}
		t.Run(name, func(t *testing.T) { concurrently(t, tests) })
	}
}

func TestSuccessorSparesOthersInPostgreSQL(t *testing.T) {
	t.Parallel()
	admin := postgreSQL(t)
	admin.session(t, "CREATE SCHEMA second", "SET search_path = second", admin.dialect.Schema(),
		"GRANT USAGE ON SCHEMA second TO PUBLIC", "GRANT ALL ON leasenode_guard TO PUBLIC")
	d, other := admin.newRole(t, "app"), admin.newRole(t, "other")
	monitor := admin.newRole(t, "monitor")
	// Version 9.6 lacks this role. There, monitor is just another role.
	admin.session(t, "DO $$ BEGIN GRANT pg_read_all_stats TO monitor; EXCEPTION WHEN undefined_object THEN NULL; END $$")
	// Both copies of template1 have the same OID for the table.
	template := admin.with("dbname=template1").connect(t)
	_, err := template.ExecContext(t.Context(), admin.dialect.Schema())
	require.NoError(t, errors.Join(err, template.Close()))
	admin.session(t, "CREATE DATABASE original", "CREATE DATABASE copied")

	for name, check := range currentCheckers() {
		// The row has epoch 5, and the successor epoch 7.
		newSuccessor := func(t *testing.T, via database) owner {
			o := owner{via, check, guard.Token{Key: rand.Text(), Epoch: 7}}
			require.NoError(t, o.at(5).commit(t))
			return o
		}
		// The successor ends a lost owner's transaction beside the bystander's, which has the same epoch.
		passes := func(via, bystanderVia database, suffix string) func(*testing.T) {
			return func(t *testing.T) {
				successor := newSuccessor(t, via)
				bystander := owner{bystanderVia, check, guard.Token{Key: successor.token.Key + suffix, Epoch: 5}}.freeze(t, 1)
				successor.requireEnds(t, successor.at(5).freeze(t, 1))
				require.NoError(t, bystander[0].Commit())
			}
		}
		waits := func(via database, bystanderCheck checker, epoch uint64) func(*testing.T) {
			return func(t *testing.T) {
				successor := newSuccessor(t, d)
				pool := owner{via, bystanderCheck, guard.Token{Key: successor.token.Key, Epoch: epoch}}.freeze(t, 1)
				successor.requireWaits(t)
				require.NoError(t, pool[0].Commit())
			}
		}
		tests := map[string]func(*testing.T){
			"another key":      passes(d, d, "x"),
			"another schema":   passes(d, d.with("search_path=second"), ""),
			"another database": passes(admin.with("dbname=original"), admin.with("dbname=copied"), ""),
			"same epoch":       waits(d, check, 7),
			"later epoch":      waits(d, check, 8),
			"another role":     waits(other, check, 5),
			"superuser":        waits(admin, check, 5),
			"former owner has the statement of 0.1.0": waits(d, checkWith(statementOfVersion010), 5),
			"worker of the row's epoch": func(t *testing.T) {
				o := newSuccessor(t, d).at(5)
				pool := o.freeze(t, 1)
				o.requireWaits(t)
				o.at(4).requireWaits(t)
				require.NoError(t, pool[0].Commit())
			},
			"role sees a session that it may not end": func(t *testing.T) {
				successor := newSuccessor(t, monitor)
				pool := owner{d, check, successor.at(5).token}.freeze(t, 1)
				successor.requireWaits(t)
				require.NoError(t, pool[0].Commit())
			},
			"young transaction": func(t *testing.T) { testYoungTransaction(t, admin, newSuccessor(t, d)) },
		}
		t.Run(name, func(t *testing.T) { concurrently(t, tests) })
	}
}

// testYoungTransaction stops the successor's clock at a given age of the former owner's transaction.
func testYoungTransaction(t *testing.T, admin database, successor owner) {
	pool := successor.at(5).freeze(t, 1)
	var began string
	require.NoError(t, pool[0].QueryRowContext(t.Context(), "SELECT now()::text").Scan(&began))
	atAge := func(age string) string {
		schema := "clock_" + strings.ToLower(rand.Text())
		admin.session(t, "CREATE SCHEMA "+schema, "GRANT USAGE ON SCHEMA "+schema+" TO PUBLIC", fmt.Sprintf(
			"CREATE FUNCTION %s.clock_timestamp() RETURNS timestamptz LANGUAGE sql AS $$SELECT timestamptz '%s' + '%s'$$", schema, began, age))
		return "SET LOCAL search_path = " + schema + ", pg_catalog, public"
	}
	successor.requireWaits(t, atAge("999ms"))
	_, err := pool[0].ExecContext(t.Context(), "SELECT 1")
	require.NoError(t, err)
	successor.requireEnds(t, pool, atAge("1001ms"))
}

// Whatever keeps a successor from ending sessions, it must wait in a usable transaction, and fence the former owner.
func TestSuccessorThatCannotEndSessionsInPostgreSQL(t *testing.T) {
	t.Parallel()
	admin := postgreSQL(t)
	app := admin.newRole(t, "app")
	tests := map[string]func(*testing.T){}
	for _, obstacle := range []string{
		"DROP FUNCTION leasenode_check(text, bigint)",
		"REVOKE EXECUTE ON FUNCTION leasenode_check(text, bigint) FROM PUBLIC",
		revokeTerminate,
		"REVOKE SELECT ON pg_locks FROM PUBLIC",
		"REVOKE SELECT ON pg_stat_activity FROM PUBLIC",
	} {
		tests[obstacle] = func(t *testing.T) {
			name := admin.newDatabase(t, admin.dialect.Schema(), "GRANT ALL ON leasenode_guard TO app", obstacle)
			d := app.with(name)
			former := owner{d, d.dialect.Check, guard.Token{Key: rand.Text(), Epoch: 1}}
			tx := d.begin(t, d.session(t), former.token.Key)
			_, err := tx.ExecContext(t.Context(), "SELECT pg_sleep(1.1)")
			require.NoError(t, err)
			former.at(2).requireWaits(t)

			passed := make(chan error, 1)
			successor := beginWith(t, d.session(t), "SET LOCAL application_name = '"+former.token.Key+"'")
			go func() { passed <- d.dialect.Check(t.Context(), successor, former.at(2).token) }()
			admin.awaitWaiting(t, former.token.Key, 1)
			require.NoError(t, errors.Join(tx.Commit(), <-passed))
			require.Equal(t, idleLimit, idleSetting(t, successor))
			require.NoError(t, successor.Commit())
			require.ErrorAs(t, former.commit(t), new(*guard.StaleError))
		}
	}
	concurrently(t, tests)
}

// Each owner has its own role, so the successor ends no session. An aborted transaction has no locks, but keeps its
// connection, and a lost owner never rolls it back.
func TestStaleTransactionsOfALostOwnerEndInPostgreSQL(t *testing.T) {
	t.Parallel()
	admin := postgreSQL(t)
	blue, green := admin.newRole(t, "blue"), admin.newRole(t, "green")
	// takeOver returns the former owner's transactions that were waiting as its successor committed.
	takeOver := func(t *testing.T, former owner, successor database) []*sql.Tx {
		pool := former.freeze(t, 4)
		name, committed := rand.Text(), make(chan error, 1)
		next := owner{successor, former.check, former.token}.at(2)
		go func() { committed <- next.commit(t, "SET LOCAL application_name = '"+name+"'") }()
		admin.awaitWaiting(t, name, 1)
		require.NoError(t, errors.Join(pool[0].Rollback(), <-committed))
		return pool[1:]
	}

	checkers := currentCheckers()
	checkers["Statement"] = checkWith(admin.dialect.Statement())
	observer := admin.session(t)
	for name, check := range checkers {
		former := owner{blue, check, guard.Token{Key: rand.Text(), Epoch: 1}}
		takeOver(t, former, green)
		polltest.Eventually(t, idleLimit, name+" ends the transactions", func() bool {
			var n int
			const query = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'blue' AND state <> 'idle'"
			require.NoError(t, observer.QueryRowContext(t.Context(), query).Scan(&n))
			return n == 0
		})
		require.ErrorAs(t, former.commit(t), new(*guard.StaleError), "%s: a check that has not waited gets the usual error", name)
	}

	t.Run("long statement that has not waited", func(t *testing.T) {
		blue.session(t, "SELECT leasenode_check('long', 2)",
			`DO $$ BEGIN PERFORM pg_sleep(1.1), leasenode_check('long', 1); RAISE 'passed'; EXCEPTION WHEN SQLSTATE 'LN001' THEN END $$`)
	})
	t.Run("role that may end no session", func(t *testing.T) {
		name := admin.newDatabase(t, admin.dialect.Schema(), "GRANT ALL ON leasenode_guard TO blue, green", revokeTerminate)
		results := make(chan error, 4)
		check := func(ctx context.Context, tx *sql.Tx, token guard.Token) error {
			err := checkWith(callFunction)(ctx, tx, token)
			if err != nil {
				results <- err
			}
			return err
		}
		for range takeOver(t, owner{blue.with(name), check, guard.Token{Key: rand.Text(), Epoch: 1}}, green.with(name)) {
			require.ErrorAs(t, <-results, new(*guard.StaleError))
		}
	})
}

// Each form of the check must set the same limits, and only for its transaction.
func TestLimitsOfEachCheckInPostgreSQL(t *testing.T) {
	t.Parallel()
	d := postgreSQL(t)
	checkers := currentCheckers()
	checkers["Statement"] = checkWith(d.dialect.Statement())
	for name, check := range checkers {
		for setting, want := range map[string]string{"0": "30s", "5min": "5min"} {
			conn := d.session(t, "SET idle_in_transaction_session_timeout = '"+setting+"'")
			limit := func(from rowQuerier) (value string) {
				require.NoError(t, from.QueryRowContext(t.Context(), "SHOW idle_in_transaction_session_timeout").Scan(&value))
				return value
			}
			key := rand.Text()
			tx := beginWith(t, conn)
			require.NoError(t, check(t.Context(), tx, guard.Token{Key: key, Epoch: 2}))
			require.Equal(t, want, limit(tx), name)
			require.NoError(t, tx.Commit())
			require.Equal(t, setting, limit(conn), name)

			tx = beginWith(t, conn)
			require.ErrorAs(t, check(t.Context(), tx, guard.Token{Key: key, Epoch: 1}), new(*guard.StaleError))
			var value string
			err := tx.QueryRowContext(t.Context(), "SHOW idle_in_transaction_session_timeout").Scan(&value)
			if isAborted := err != nil && strings.Contains(err.Error(), "25P02"); !isAborted { // which frees the row at once
				require.NoError(t, err, name)
				require.Equal(t, "1s", value, name)
			}
			_ = tx.Rollback() // that limit may have ended the session
		}
	}
}

// A check that read the table would make SERIALIZABLE transactions of different keys fail.
func TestSerializableKeysAreIndependentInPostgreSQL(t *testing.T) {
	t.Parallel()
	d := postgreSQL(t)
	for name, check := range currentCheckers() {
		for epoch := range uint64(3) {
			var open []*sql.Tx
			for i := range 3 {
				tx := beginWith(t, d.session(t), "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
				require.NoError(t, check(t.Context(), tx, guard.Token{Key: fmt.Sprint(name, i), Epoch: epoch + 1}))
				open = append(open, tx)
			}
			for _, tx := range open {
				require.NoError(t, tx.Commit(), name)
			}
		}
	}
}

// A check that waits reads its own row. A scan of the table would also read the rows of other keys, and so could
// make their SERIALIZABLE transactions fail.
func TestWaitingCheckSparesSerializableKeysInPostgreSQL(t *testing.T) {
	t.Parallel()
	d := postgreSQL(t)
	const serializable = "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE"
	checkers := currentCheckers()
	checkers["ee312879"] = checkWith(statementOfEE312879)
	for name, check := range checkers {
		t.Run(name, func(t *testing.T) {
			busy, other := owner{d, check, guard.Token{Key: rand.Text(), Epoch: 1}}, owner{d, check, guard.Token{Key: rand.Text(), Epoch: 1}}
			require.NoError(t, errors.Join(busy.commit(t), other.commit(t)))
			d.session(t, "ANALYZE leasenode_guard") // the planner now knows that the table is small

			// The bystander reads what another transaction then overwrites. That alone is no reason to fail.
			bystander := beginWith(t, d.session(t), serializable)
			require.NoError(t, check(t.Context(), bystander, other.token))
			_, err := d.read(t.Context(), bystander, other.token.Key)
			require.NoError(t, err)
			require.NoError(t, beginWith(t, d.session(t), serializable, "INSERT INTO data VALUES ('"+other.token.Key+"', '')").Commit())

			first := beginWith(t, d.session(t))
			require.NoError(t, check(t.Context(), first, busy.token))
			second := beginWith(t, d.session(t), serializable, "SET LOCAL application_name = '"+busy.token.Key+"'")
			var waiting sync.WaitGroup
			t.Cleanup(waiting.Wait)
			waiting.Go(func() { assert.NoError(t, check(t.Context(), second, busy.token)) })
			d.awaitWaiting(t, busy.token.Key, 1)
			assert.NoError(t, bystander.Commit())
			require.NoError(t, first.Rollback())
			waiting.Wait()

			var scans string
			require.NoError(t, second.QueryRowContext(t.Context(), "SHOW enable_seqscan").Scan(&scans))
			require.Equal(t, "on", scans)
			require.NoError(t, second.Commit())
		})
	}
}
