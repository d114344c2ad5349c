package sqlguard

import (
	"context"
	"database/sql"
	_ "embed"

	"github.com/leasenode/leasenode/holder/guard"
)

// There are three forms of the check in PostgreSQL: the function, postgresStatement and postgresTry.
// They take the same locks in the same order, and set the same limits. postgresql.sql explains the locks.
//
// A healthy transaction is rarely idle for 30 s, and an owner that is paused for so long has lost a
// lease with the default TTL anyway. An explicit 0 counts as unset: only pg_settings could tell the
// two apart, and it is too slow to read in every transaction.

//go:embed postgresql.sql
var postgresSchema string

// postgresCall ends a former owner's transactions, and waits for those that remain. The setting makes it
// return a newer epoch instead of raising an error. A third argument would need a function that an older schema lacks.
const postgresCall = `SELECT leasenode_check($1, $2) FROM set_config('leasenode.return_epoch', 'on', true)`

// postgresStatement needs no function, and only waits. The value of turn is empty, and makes
// PostgreSQL take that lock first.
const postgresStatement = `INSERT INTO leasenode_guard AS seen (lease_key, epoch)
SELECT k, e FROM (VALUES (CAST($1 AS text), CAST($2 AS bigint), 'leasenode_guard'::regclass::oid)) AS mine (k, e, t),
  pg_advisory_xact_lock(hashtext(t || k), hashtext(k || e)) AS turn,
  pg_advisory_xact_lock(hashtext(t || k), hashtext(k || '/' || turn)) AS queue
ON CONFLICT (lease_key) DO UPDATE SET epoch = greatest(seen.epoch, excluded.epoch)
RETURNING (SELECT seen.epoch FROM set_config('idle_in_transaction_session_timeout', CASE WHEN seen.epoch > $2 THEN '1s'
  ELSE coalesce(nullif(current_setting('idle_in_transaction_session_timeout'), '0'), '30s') END, true))`

// postgresTry does the check if both advisory locks are free. Otherwise it yields NULL, and whether
// the role can call the function. It sets the limit in either case, because it may have taken the first lock.
const postgresTry = `WITH passed AS (
  INSERT INTO leasenode_guard AS seen (lease_key, epoch)
  SELECT k, e FROM (VALUES (CAST($1 AS text), CAST($2 AS bigint), 'leasenode_guard'::regclass::oid)) AS mine (k, e, t)
  WHERE CASE WHEN pg_try_advisory_xact_lock(hashtext(t || k), hashtext(k || e))
    THEN pg_try_advisory_xact_lock(hashtext(t || k), hashtext(k || '/')) END
  ON CONFLICT (lease_key) DO UPDATE SET epoch = greatest(seen.epoch, excluded.epoch)
  RETURNING seen.epoch)
SELECT max(epoch),
  max(epoch) IS NULL AND has_function_privilege(to_regprocedure('leasenode_check(text, bigint)'), 'EXECUTE') IS TRUE,
  set_config('idle_in_transaction_session_timeout', CASE WHEN max(epoch) > $2 THEN '1s'
    ELSE coalesce(nullif(current_setting('idle_in_transaction_session_timeout'), '0'), '30s') END, true)
FROM passed`

// raiseInPostgreSQL records token and returns the key's highest epoch.
//
// Merely naming a missing function would abort tx, and looking it up first would add a round trip to
// every transaction. So only a check that has to wait anyway needs a second statement.
func raiseInPostgreSQL(ctx context.Context, tx *sql.Tx, token guard.Token) (int64, error) {
	epoch := int64(token.Epoch)
	var (
		newest   sql.Null[int64]
		callable bool
		limit    string
	)
	err := tx.QueryRowContext(ctx, postgresTry, token.Key, epoch).Scan(&newest, &callable, &limit)
	if err != nil || newest.Valid {
		return newest.V, err
	}
	statement := postgresStatement
	if callable {
		statement = postgresCall
	}
	err = tx.QueryRowContext(ctx, statement, token.Key, epoch).Scan(&newest.V)
	return newest.V, err
}
