package realtest_test

import (
	"context"
	"database/sql"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/guard/internal/guardtest"
	"github.com/leasenode/leasenode/holder/guard/sqlguard"
	"github.com/leasenode/leasenode/lease"
)

// table is one process's connection to the data table.
type table struct {
	database
	db    *sql.DB
	level sql.IsolationLevel
}

func (d table) Write(ctx context.Context, w guardtest.Write) error {
	tx, err := d.db.BeginTx(ctx, &sql.TxOptions{Isolation: d.level})
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()
	if err := d.dialect.Check(ctx, tx, w.Token); err != nil {
		return err
	}
	w.BeforeWrite()
	if _, err := tx.ExecContext(ctx, d.put, w.Token.Key, w.Value); err != nil {
		return err
	}
	return tx.Commit()
}

func (d table) Read(ctx context.Context, key string) (string, error) { return d.read(ctx, d.db, key) }

func (d table) Close() error { return d.db.Close() }

// TestDatabases runs the conformance suite on each database at each isolation level.
func TestDatabases(t *testing.T) {
	for name, start := range databases() {
		t.Run(name, func(t *testing.T) {
			d := start(t)
			for _, level := range d.levels {
				t.Run(level.String(), func(t *testing.T) {
					subject := guardtest.Subject{Open: func(context.Context) (guardtest.Resource, error) {
						db, err := d.open()
						return table{d, db, level}, err
					}}
					for _, failure := range guardtest.Run(t.Context(), subject) {
						t.Errorf("%s: %v", failure.Check, failure.Err)
					}
					testReadAfterCheckIsFinal(t, table{d, d.connect(t), level})
				})
			}
		})
	}
}

// splitTxTable checks the token and writes in separate transactions.
type splitTxTable struct{ table }

func (d splitTxTable) Write(ctx context.Context, w guardtest.Write) error {
	tx, err := d.db.BeginTx(ctx, &sql.TxOptions{Isolation: d.level})
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()
	if err := d.dialect.Check(ctx, tx, w.Token); err != nil {
		return err
	}
	if err := tx.Commit(); err != nil {
		return err
	}
	w.BeforeWrite()
	_, err = d.db.ExecContext(ctx, d.put, w.Token.Key, w.Value)
	return err
}

// The suite must catch this mistake on a real database, even with serializable isolation.
func TestCheckInAnotherTransactionIsCaught(t *testing.T) {
	d := postgreSQL(t)
	subject := guardtest.Subject{
		Open: func(context.Context) (guardtest.Resource, error) {
			db, err := d.open()
			return splitTxTable{table{d, db, sql.LevelSerializable}}, err
		},
		Wait: time.Minute, // never reached: the newer write does not block
	}
	failures := guardtest.Run(t.Context(), subject)
	const want = "a slow write by an older owner does not overwrite a newer write"
	if !slices.ContainsFunc(failures, func(f guardtest.Failure) bool { return f.Check == want }) {
		t.Errorf("check %q passed, want a failure", want)
	}
	for _, failure := range failures {
		t.Logf("caught: %s: %v", failure.Check, failure.Err)
	}
}

// The statement also works with the native pgx API.
func TestStatementWithoutDatabaseSQL(t *testing.T) {
	d := postgreSQL(t)
	ctx := t.Context()
	conn, err := pgx.Connect(ctx, d.source)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(ctx)
	check := func(token guard.Token) error {
		return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
			var newest uint64
			if err := tx.QueryRow(ctx, sqlguard.PostgreSQL.Statement(), token.Key, token.Epoch).Scan(&newest); err != nil {
				return err
			}
			return token.CheckAgainst(newest)
		})
	}
	if err := check(guard.Token{Key: "a", Epoch: lease.MaxEpoch}); err != nil {
		t.Error(err)
	}
	if err := check(guard.Token{Key: "a", Epoch: lease.MaxEpoch - 1}); lease.CodeOf(err) != guard.CodeStale {
		t.Error(err)
	}
}

// testReadAfterCheckIsFinal verifies that a new owner that checks its token first either reads the
// older owner's commit or has to retry.
func testReadAfterCheckIsFinal(t *testing.T, d table) {
	key := "final/" + d.level.String()
	type result struct {
		value string
		err   error
	}
	newer := make(chan result, 1)
	err := d.Write(t.Context(), guardtest.Write{
		Token: guard.Token{Key: key, Epoch: 1}, Value: "of the older owner",
		BeforeWrite: func() {
			go func() {
				value, err := d.readFirst(t.Context(), guard.Token{Key: key, Epoch: 2})
				newer <- result{value, err}
			}()
			time.Sleep(100 * time.Millisecond) // let it block; the test also holds if it starts later
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	r := <-newer
	if r.err != nil && d.level > sql.LevelReadCommitted {
		r.value, r.err = d.readFirst(t.Context(), guard.Token{Key: key, Epoch: 2})
	}
	if r.err != nil || r.value != "of the older owner" {
		t.Errorf("%q, %v", r.value, r.err)
	}
}

// readFirst checks the token, and then reads the value of its key in the same transaction.
func (d table) readFirst(ctx context.Context, token guard.Token) (string, error) {
	tx, err := d.db.BeginTx(ctx, &sql.TxOptions{Isolation: d.level})
	if err != nil {
		return "", err
	}
	defer func() { _ = tx.Rollback() }()
	if err := d.dialect.Check(ctx, tx, token); err != nil {
		return "", err
	}
	return d.read(ctx, tx, token.Key)
}
