package realtest_test

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/jackc/pgx/v5"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/guard/sqlguard"
	"github.com/leasenode/leasenode/lease"
)

// These tests run the SQL guard against real databases. A token is a key and an epoch. Within a transaction,
// dialect.Check locks the key's row in the guard's own table, and records the token's epoch there. It returns a
// StaleError if the row has a newer one. The tables a and b stand for two processes.

// table is one process's connection to the data table.
type table struct {
	database
	db    *sql.DB
	level sql.IsolationLevel
}

// write sets the value of the token's key. It calls checked between the token check and the write.
func (d table) write(ctx context.Context, token guard.Token, value string, checked func()) error {
	tx, err := d.db.BeginTx(ctx, &sql.TxOptions{Isolation: d.level})
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()
	if err := d.dialect.Check(ctx, tx, token); err != nil {
		return err
	}
	checked()
	if _, err := tx.ExecContext(ctx, d.put, token.Key, value); err != nil {
		return err
	}
	return tx.Commit()
}

// TestDatabases tests the guard on each database at each isolation level.
func TestDatabases(t *testing.T) {
	t.Parallel()
	for name, start := range databases() {
		t.Run(name, func(t *testing.T) {
			d := start(t)
			t.Run("epoch as a string", func(t *testing.T) { testEpochAsString(t, d) })
			for _, level := range d.levels {
				t.Run(level.String(), func(t *testing.T) {
					a := table{d, d.connect(t), level}
					b := table{d, d.connect(t), level}
					testOlderTokenIsRejected(t, a, b)
					testSimilarKeysAreIndependent(t, a)
					testInvalidTokenIsRejected(t, a)
					testSlowWriteIsNotOvertaken(t, a, b)
					testNewestConcurrentWriterWins(t, a, b)
					testReadAfterCheckIsFinal(t, a)
				})
			}
		})
	}
}

// stamp writes the epoch as the value of key.
func (d table) stamp(t *testing.T, key string, epoch uint64) error {
	return d.write(t.Context(), guard.Token{Key: key, Epoch: epoch}, strconv.FormatUint(epoch, 10), func() {})
}

// stamped returns the epoch of the last write to key, or 0.
func (d table) stamped(t *testing.T, key string) uint64 {
	t.Helper()
	value, err := d.read(t.Context(), d.db, key)
	require.NoError(t, err)
	epoch, err := strconv.ParseUint(cmp.Or(value, "0"), 10, 64)
	require.NoError(t, err)
	return epoch
}

// requireNewest checks that key was last written at epoch, and that writes at epoch-2 and epoch-1 are rejected. If the
// first of those had lowered the guard's stored epoch, the second would get through.
func (d table) requireNewest(t *testing.T, key string, epoch uint64) {
	t.Helper()
	for _, older := range []uint64{epoch - 2, epoch - 1} {
		var stale *guard.StaleError
		require.ErrorAs(t, d.stamp(t, key, older), &stale)
		require.Equal(t, guard.StaleError{Key: key, Epoch: older, Newest: epoch}, *stale)
	}
	require.Equal(t, epoch, d.stamped(t, key))
}

// The epochs include a repeated one, that of a restored cluster, and some that compare wrongly as
// text or as float64.
func testOlderTokenIsRejected(t *testing.T, a, b table) {
	key := rand.Text()
	for _, epoch := range []uint64{5, 5, 9, 10, 100, 1_800_000_000_000_001, 1<<53 + 1, lease.MaxEpoch} {
		require.NoError(t, a.stamp(t, key, epoch))
		b.requireNewest(t, key, epoch)
		a, b = b, a
	}
}

// A header or an environment variable has the epoch as a string. Some drivers send that as an argument, and others put
// it into the statement, in quotes. It must be compared as a number, and not as text or as a float64.
func testEpochAsString(t *testing.T, d database) {
	conn := d.session(t)
	placeholder := regexp.MustCompile(`\?|\$[12]`)
	newest := func(inQuotes bool, key string, epoch uint64) (result uint64) {
		statement, args := d.dialect.Statement(), []any{key, strconv.FormatUint(epoch, 10)}
		if d.dialect == sqlguard.MySQL {
			args = append(args, args[1])
		}
		if inQuotes {
			values := args
			statement = placeholder.ReplaceAllStringFunc(statement, func(name string) string {
				value := values[0]
				if name == "?" {
					values = values[1:]
				} else if name == "$2" {
					value = values[1]
				}
				return fmt.Sprintf("'%s'", value)
			})
			args = nil
		}
		if d.dialect == sqlguard.MySQL {
			_, err := conn.ExecContext(t.Context(), statement, args...)
			require.NoError(t, err)
			statement, args = "SELECT LAST_INSERT_ID()", nil
		}
		require.NoError(t, conn.QueryRowContext(t.Context(), statement, args...).Scan(&result))
		return result
	}

	for _, inQuotes := range []bool{false, true} {
		require.EqualValues(t, lease.MaxEpoch, newest(inQuotes, rand.Text(), lease.MaxEpoch), "a new row")
		key := rand.Text()
		for _, epoch := range []uint64{9, 10, 100, 1_800_000_000_000_001, 1<<53 + 1, lease.MaxEpoch} {
			require.Equal(t, epoch, newest(inQuotes, key, epoch), "in quotes: %t", inQuotes)
			require.Equal(t, epoch, newest(inQuotes, key, epoch-1), "in quotes: %t", inQuotes)
		}
	}
}

// Databases often conflate these keys.
//
// Each gets a lower epoch than the previous one, so it would be rejected if the two shared a row.
func testSimilarKeysAreIndependent(t *testing.T, d table) {
	prefix := rand.Text()
	longest := strings.Repeat("o", lease.MaxKeyBytes-len(prefix))
	names := []string{
		"Orders/7",
		"orders/7",
		"orders/7 ",
		"orders-7",
		"orders/7/",
		"órders/7",
		"o\u0301rders/7",
		"orders/77",
		longest,
		longest[1:],
	}
	for i, name := range names {
		require.NoError(t, d.stamp(t, prefix+name, uint64(100-i)))
	}
	for i, name := range names {
		d.requireNewest(t, prefix+name, uint64(100-i))
	}
}

func testInvalidTokenIsRejected(t *testing.T, d table) {
	key := rand.Text()
	require.NoError(t, d.stamp(t, key, 5))
	for _, token := range []guard.Token{
		{Key: key},
		{Key: key, Epoch: lease.MaxEpoch + 1},
		{Key: key, Epoch: math.MaxUint64},
		{Epoch: 9},
	} {
		require.ErrorAs(t, d.stamp(t, token.Key, token.Epoch), new(*lease.InvalidError))
	}
	d.requireNewest(t, key, 5)
}

// A write at epoch 5 pauses after its check, holding the lock. Two more writes arrive meanwhile, at epochs 5 and 6.
// Whatever their order, the value of epoch 6 must remain. The second write at epoch 5 may succeed or fail. The one at
// epoch 6 is never stale, but strict isolation can abort it, and it is then retried.
func testSlowWriteIsNotOvertaken(t *testing.T, slow, others table) {
	const overtakeTime = 50 * time.Millisecond // enough for a write that does not wait
	for _, c := range []struct {
		hasRow   bool     // the key has been written before
		arrivals []uint64 // the epochs of the two other writes, in order
	}{
		{hasRow: false, arrivals: []uint64{5, 6}},
		{hasRow: false, arrivals: []uint64{6, 5}},
		{hasRow: true, arrivals: []uint64{5, 6}},
		{hasRow: true, arrivals: []uint64{6, 5}},
	} {
		key := rand.Text()
		results := map[uint64]chan error{5: make(chan error, 1), 6: make(chan error, 1)}
		if c.hasRow {
			require.NoError(t, slow.stamp(t, key, 5))
		}
		err := slow.write(t.Context(), guard.Token{Key: key, Epoch: 5}, "5", func() {
			for _, epoch := range c.arrivals {
				go func() { results[epoch] <- others.stamp(t, key, epoch) }()
				time.Sleep(overtakeTime)
			}
		})
		require.NoError(t, err, "the write that has the lock")
		<-results[5]
		if err := <-results[6]; err != nil {
			require.NotErrorAs(t, err, new(*guard.StaleError))
			require.NoError(t, others.stamp(t, key, 6))
		}
		slow.requireNewest(t, key, 6)
	}
}

// Owners with the epochs 1 to 6 write at the same time. An older write must never replace a newer one.
func testNewestConcurrentWriterWins(t *testing.T, a, b table) {
	const owners, writes = 6, 4
	key := rand.Text()
	var finished atomic.Int32
	for epoch := uint64(1); epoch <= owners; epoch++ {
		conn := []table{a, b}[epoch%2] // the owners alternate
		go func() {
			defer finished.Add(1)
			for range writes {
				err := conn.stamp(t, key, epoch)
				if stale, ok := errors.AsType[*guard.StaleError](err); ok {
					assert.Greater(t, stale.Newest, epoch, "a current token was rejected")
				}
			}
		}()
	}
	// While the writers run, and once afterward, check that the stored epoch never decreases.
	latest := uint64(0)
	for allFinished := false; !allFinished; {
		allFinished = finished.Load() == owners
		epoch := a.stamped(t, key)
		assert.GreaterOrEqual(t, epoch, latest, "an older write replaced a newer one")
		latest = epoch
	}
	require.NoError(t, a.stamp(t, key, owners))
	b.requireNewest(t, key, owners)
}

// The statement also works with the native pgx API.
func TestStatementWithoutDatabaseSQL(t *testing.T) {
	t.Parallel()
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
			err := tx.QueryRow(ctx, sqlguard.PostgreSQL.Statement(), token.Key, token.Epoch).Scan(&newest)
			if err != nil {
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
	err := d.write(t.Context(), guard.Token{Key: key, Epoch: 1}, "of the older owner", func() {
		go func() {
			value, err := d.readFirst(t.Context(), guard.Token{Key: key, Epoch: 2})
			newer <- result{value, err}
		}()
		time.Sleep(100 * time.Millisecond) // let it block; the test also holds if it starts later
	})
	if err != nil {
		t.Fatal(err)
	}
	r := <-newer
	if r.err != nil && d.level > sql.LevelReadCommitted { // strict isolation can abort the transaction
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
