package realtest_test

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/guard"
)

// BenchmarkWrite reports the median latency of a small transaction with and without the guard. The
// two alternate, so that noise affects both alike.
func BenchmarkWrite(b *testing.B) {
	for name, start := range databases() {
		b.Run(name, func(b *testing.B) {
			d := start(b)
			w := writer{database: d, db: d.connect(b)}
			b.ResetTimer()
			var plain, guarded []time.Duration
			for b.Loop() {
				plain = append(plain, w.time(b, func(*sql.Tx) error { return nil }))
				guarded = append(guarded, w.time(b, func(tx *sql.Tx) error {
					return d.dialect.Check(b.Context(), tx, guard.Token{Key: "orders/7", Epoch: 12})
				}))
			}
			b.ReportMetric(median(plain), "plain-µs")
			b.ReportMetric(median(guarded), "guarded-µs")
		})
	}
}

// BenchmarkCheckInPostgreSQL compares the forms of the check with the statement of ee312879. Each transaction has only
// the check, and does not wait for the disk. Several workers share one key.
func BenchmarkCheckInPostgreSQL(b *testing.B) {
	d := postgreSQL(b).with("synchronous_commit=off")
	checkers := currentCheckers()
	checkers["ee312879"] = checkWith(statementOfEE312879)
	for _, mode := range []string{"cache_statement", "exec"} { // prepared, or not
		for _, workers := range []int{1, 8} {
			for _, name := range slices.Sorted(maps.Keys(checkers)) {
				b.Run(fmt.Sprintf("%s/workers=%d/%s", mode, workers, name), func(b *testing.B) {
					benchmarkCheck(b, d.with("default_query_exec_mode="+mode), checkers[name], workers)
				})
			}
		}
	}
}

func benchmarkCheck(b *testing.B, d database, check checker, workers int) {
	token := guard.Token{Key: rand.Text(), Epoch: 12}
	var running sync.WaitGroup
	var started atomic.Int64
	conns := make([]*sql.Conn, workers)
	for i := range conns {
		conns[i] = d.session(b)
	}
	b.ResetTimer()
	for _, conn := range conns {
		running.Go(func() {
			for started.Add(1) <= int64(b.N) {
				tx, err := conn.BeginTx(b.Context(), nil)
				if err == nil {
					err = errors.Join(check(b.Context(), tx, token), tx.Commit())
				}
				if err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	running.Wait()
}

type writer struct {
	database
	db *sql.DB
}

// time returns how long a transaction takes that calls check first.
func (w writer) time(b *testing.B, check func(*sql.Tx) error) time.Duration {
	began := time.Now()
	if err := w.write(b.Context(), check); err != nil {
		b.Fatal(err)
	}
	return time.Since(began)
}

func (w writer) write(ctx context.Context, check func(*sql.Tx) error) error {
	tx, err := w.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()
	if err := check(tx); err != nil {
		return err
	}
	if _, err := tx.ExecContext(ctx, w.put, "orders/7", time.Now().String()); err != nil {
		return err
	}
	return tx.Commit()
}

// median returns the median of times in microseconds.
func median(times []time.Duration) float64 {
	slices.Sort(times)
	return float64(times[len(times)/2].Nanoseconds()) / 1000
}
