package realtest_test

import (
	"crypto/rand"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/guard"
)

const (
	// releasedSchema is what Schema returned before it created a function.
	releasedSchema = `CREATE TABLE IF NOT EXISTS leasenode_guard (lease_key text COLLATE "C" PRIMARY KEY, epoch bigint NOT NULL)`
	// otherFunction stands for the function of another version.
	otherFunction = `CREATE FUNCTION leasenode_check(token_key text, token_epoch bigint) RETURNS bigint LANGUAGE sql AS 'SELECT -1::bigint'`
)

func TestSchemaInPostgreSQL(t *testing.T) {
	t.Parallel()
	admin := postgreSQL(t)
	app := admin.newRole(t, "app")
	schema := admin.dialect.Schema()
	const mayCreate = "GRANT CREATE ON SCHEMA public TO app"

	t.Run("upgrade keeps the epochs", func(t *testing.T) {
		d := admin.with(admin.newDatabase(t, releasedSchema, "INSERT INTO leasenode_guard VALUES ('a', 7)", otherFunction))
		// A driver can prepare it, which allows only one statement.
		prepared, err := d.session(t).PrepareContext(t.Context(), schema)
		require.NoError(t, err)
		defer prepared.Close()
		_, err = prepared.ExecContext(t.Context())
		require.NoError(t, err)
		newest, err := newestEpoch(t.Context(), d.session(t), callFunction, "a", 6)
		require.NoError(t, err)
		require.EqualValues(t, 7, newest)
	})
	t.Run("only a later function is kept", func(t *testing.T) {
		version := regexp.MustCompile(`-- Version \d+`)
		for other, isKept := range map[string]bool{"-- Version 100": true, "-- Version 0": false, "--": false} {
			conn := admin.with(admin.newDatabase(t, version.ReplaceAllString(schema, other+" (other)"), schema)).session(t)
			var source string
			require.NoError(t, conn.QueryRowContext(t.Context(), "SELECT prosrc FROM pg_proc WHERE proname = 'leasenode_check'").Scan(&source))
			require.Equal(t, isKept, strings.Contains(source, "(other)"), other)
		}
	})
	t.Run("concurrent calls", func(t *testing.T) {
		for _, before := range [][]string{nil, {releasedSchema}, {releasedSchema, otherFunction}} {
			for _, level := range []string{"READ COMMITTED", "SERIALIZABLE"} {
				testConcurrentSchema(t, admin.with(admin.newDatabase(t, before...)), level)
			}
		}
	})
	t.Run("current schema waits for nobody", func(t *testing.T) {
		beginWith(t, admin.session(t), schema)
		admin.begin(t, admin.session(t), rand.Text())
		admin.session(t, "SET lock_timeout = '1s'", schema)
	})
	for name, before := range map[string][]string{
		"function has another owner": {mayCreate, otherFunction},
		"event trigger denies functions": {
			mayCreate,
			"CREATE FUNCTION deny() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'no functions'; END$$",
			"CREATE EVENT TRIGGER deny ON ddl_command_start WHEN TAG IN ('CREATE FUNCTION') EXECUTE PROCEDURE deny()",
		},
	} {
		t.Run(name, func(t *testing.T) {
			d := app.with(admin.newDatabase(t, before...))
			require.Regexp(t, "cannot create or update the function leasenode_check", d.warnings(t, schema))
			requireFenced(t, d)
		})
	}
	t.Run("role without PL/pgSQL needs only the table", func(t *testing.T) {
		d := app.with(admin.newDatabase(t, mayCreate, "REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC"))
		d.session(t, releasedSchema)
		requireFenced(t, d)
	})
	t.Run("search_path selects the table", func(t *testing.T) {
		// As a tenant's schema may, "bare" has only the table, so it uses the function in public.
		conn := admin.session(t, "CREATE SCHEMA bare", "SET search_path = bare", releasedSchema,
			`CREATE SCHEMA "Full"`, `SET search_path = "Full", public`, schema)
		key := rand.Text()
		for range 10 { // PostgreSQL caches the function's plans
			for i, path := range []string{"public", "bare, public", `"Full"`} {
				tx := beginWith(t, conn, "SET LOCAL search_path = "+path)
				require.EqualValues(t, 9-i, call(t, tx, key, 9-i), path)
				var locks int
				const query = `SELECT count(*) FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'advisory'
					AND classid = hashtext('leasenode_guard'::regclass::oid || $1::text)::oid`
				require.NoError(t, tx.QueryRowContext(t.Context(), query, key).Scan(&locks))
				require.Equal(t, 2, locks, path)
				require.NoError(t, tx.Commit())
			}
		}
	})
	t.Run("former owner that ignores the result commits nothing", func(t *testing.T) {
		key := rand.Text()
		call(t, admin.session(t), key, 8)
		tx := beginWith(t, admin.session(t))
		_, err := tx.ExecContext(t.Context(), callFunction, key, 7)
		require.ErrorContains(t, err, "LN001")
		require.Error(t, tx.Commit())
	})
	// A missing header must not yield NULL, which an application could take for its own missing epoch.
	t.Run("function rejects NULL", func(t *testing.T) {
		for _, args := range [][]any{{nil, 1}, {"a", nil}} {
			_, err := admin.session(t).ExecContext(t.Context(), callFunction, args...)
			require.ErrorContains(t, err, "not-null constraint")
		}
	})
}

// testConcurrentSchema runs Schema in several sessions while an earlier call has not committed.
func testConcurrentSchema(t *testing.T, d database, level string) {
	const sessions = 4
	name := rand.Text()
	first := beginWith(t, d.session(t), d.dialect.Schema())
	var calls sync.WaitGroup
	t.Cleanup(calls.Wait)
	for range sessions {
		tx := beginWith(t, d.session(t), "SET TRANSACTION ISOLATION LEVEL "+level, "SET LOCAL application_name = '"+name+"'")
		calls.Go(func() {
			_, err := tx.ExecContext(t.Context(), d.dialect.Schema())
			assert.NoError(t, errors.Join(err, tx.Commit()))
		})
	}
	d.awaitWaiting(t, name, sessions)
	require.NoError(t, first.Commit())
	calls.Wait()
	require.EqualValues(t, 3, call(t, d.session(t), "a", 3))
}

// call returns the result of the function.
func call(t *testing.T, from rowQuerier, key string, epoch int) (newest int64) {
	t.Helper()
	require.NoError(t, from.QueryRowContext(t.Context(), callFunction, key, epoch).Scan(&newest))
	return newest
}

func requireFenced(t *testing.T, d database) {
	t.Helper()
	o := owner{d, d.dialect.Check, guard.Token{Key: rand.Text(), Epoch: 2}}
	require.NoError(t, o.commit(t))
	require.ErrorAs(t, o.at(1).commit(t), new(*guard.StaleError))
}

// warnings runs statement, and returns the server's warnings.
func (d database) warnings(t *testing.T, statement string) (text string) {
	t.Helper()
	config, err := pgconn.ParseConfig(d.source)
	require.NoError(t, err)
	config.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		if n.Severity == "WARNING" {
			text += fmt.Sprintln(n.Message)
		}
	}
	conn, err := pgconn.ConnectConfig(t.Context(), config)
	require.NoError(t, err)
	require.NoError(t, errors.Join(conn.Exec(t.Context(), statement).Close(), conn.Close(t.Context())))
	return text
}
