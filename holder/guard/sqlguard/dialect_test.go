package sqlguard_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/guard/sqlguard"
	"github.com/leasenode/leasenode/lease"
)

// The module ../realtest tests the dialects on real databases: make test-modules.

func TestInvalidTokenDoesNotReachTheDatabase(t *testing.T) {
	for _, d := range []sqlguard.Dialect{sqlguard.PostgreSQL, sqlguard.MySQL, sqlguard.SQLite} {
		err := d.Check(t.Context(), nil, guard.Token{Key: "orders/7", Epoch: lease.MaxEpoch + 1})
		if _, invalid := errors.AsType[*lease.InvalidError](err); !invalid {
			t.Errorf("dialect %d: Check = %v, want an InvalidError", d, err)
		}
	}
}

// Users who cannot create the function copy the table from the guide.
func TestTableIsInTheGuide(t *testing.T) {
	guide, err := os.ReadFile("../../../docs/guides/fencing.md")
	if err != nil {
		t.Fatal(err)
	}
	table := regexp.MustCompile(`CREATE TABLE .*;`).FindString(sqlguard.PostgreSQL.Schema())
	if want := "```sql\n" + table + "\n```"; !strings.Contains(string(guide), want) {
		t.Errorf("fencing.md lacks:\n%s", want)
	}
}

// The check is the first statement of the transaction that writes.
func ExampleDialect_Check() {
	deposit := func(ctx context.Context, db *sql.DB, l *holder.Lease, amount int) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }()
		if err := sqlguard.PostgreSQL.Check(ctx, tx, guard.TokenOf(l)); err != nil {
			return err // a *guard.StaleError: there is a newer owner
		}
		if _, err := tx.ExecContext(ctx, "UPDATE accounts SET balance = balance + $1 WHERE id = 7", amount); err != nil {
			return err
		}
		return tx.Commit()
	}
	_ = deposit
}

func ExampleDialect_Schema() {
	fmt.Println(sqlguard.SQLite.Schema())
	// Output:
	// CREATE TABLE IF NOT EXISTS leasenode_guard (lease_key text PRIMARY KEY, epoch integer NOT NULL) WITHOUT ROWID
}
