package realtest_test

import (
	"crypto/rand"
	"database/sql"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/guard"
)

// A pool hands out connections with a past. Whatever that is, a former owner that ignores the function's result
// commits nothing. No session can be ended here, and none can time out, so this runs in the gate.
func TestFunctionRejectsAFormerOwnerOnAnyConnection(t *testing.T) {
	t.Parallel()
	admin := startPostgreSQL(t)
	admin.session(t, revokeTerminate, "ALTER DATABASE postgres SET idle_in_transaction_session_timeout = '1h'")
	d := admin.newRole(t, "app")

	// afterWaiting returns a transaction in which Go's Check has had to wait, and so has called the function.
	afterWaiting := func(t *testing.T, conn *sql.Conn) *sql.Tx {
		token := guard.Token{Key: rand.Text(), Epoch: 1}
		ahead := d.begin(t, d.session(t), token.Key)
		tx, passed := beginWith(t, conn, "SET LOCAL application_name = '"+token.Key+"'"), make(chan error, 1)
		go func() { passed <- d.dialect.Check(t.Context(), tx, token) }()
		admin.awaitWaiting(t, token.Key, 1)
		require.NoError(t, errors.Join(ahead.Commit(), <-passed))
		return tx
	}
	next := func(t *testing.T, conn *sql.Conn, end error) *sql.Tx {
		require.NoError(t, end)
		return beginWith(t, conn)
	}
	for past, begin := range map[string]func(*testing.T, *sql.Conn) *sql.Tx{
		"none": func(t *testing.T, conn *sql.Conn) *sql.Tx { return beginWith(t, conn) },
		"a check": func(t *testing.T, conn *sql.Conn) *sql.Tx {
			return next(t, conn, d.begin(t, conn, rand.Text()).Commit())
		},
		"a wait in this transaction":  afterWaiting,
		"a wait that has committed":   func(t *testing.T, conn *sql.Conn) *sql.Tx { return next(t, conn, afterWaiting(t, conn).Commit()) },
		"a wait that was rolled back": func(t *testing.T, conn *sql.Conn) *sql.Tx { return next(t, conn, afterWaiting(t, conn).Rollback()) },
	} {
		t.Run(past, func(t *testing.T) {
			key, conn := rand.Text(), d.session(t)
			require.EqualValues(t, 2, call(t, d.session(t), key, 2))
			tx := begin(t, conn)
			for range 2 { // the second has a rejection in its past too
				_, err := tx.ExecContext(t.Context(), callFunction, key, 1)
				require.ErrorContains(t, err, "LN001")
				_, err = tx.ExecContext(t.Context(), d.put, key, "late")
				require.Error(t, err)
				require.Error(t, tx.Commit())
				tx = beginWith(t, conn)
			}
			require.EqualValues(t, 2, call(t, tx, key, 2), "the owner's own check")
			value, err := d.read(t.Context(), tx, key)
			require.NoError(t, errors.Join(err, tx.Commit()))
			require.Empty(t, value)
		})
	}
}
