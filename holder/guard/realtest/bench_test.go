package realtest_test

import (
	"context"
	"database/sql"
	"slices"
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
