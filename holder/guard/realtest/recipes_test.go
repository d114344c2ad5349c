package realtest_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/guard/httpguard"
	"github.com/leasenode/leasenode/holder/guard/sqlguard"
)

// These tests run the recipes of docs/guides/fencing.md. Two owners each read a balance, and write it back less a
// withdrawal. The first is paused after its read, and resumes at each possible step of the second.

const fencingGuide = "docs/guides/fencing.md"

// account is a balance behind a guard. Both functions return an error that [isRejection] accepts for a stale token.
type account struct {
	read  func(guard.Token) (int, error)
	write func(guard.Token, int) error
}

var errNoRow = errors.New("no row is affected")

func isRejection(err error) bool {
	_, isStale := errors.AsType[*guard.StaleError](err)
	return isStale || errors.Is(err, errNoRow) || errors.Is(err, sql.ErrNoRows)
}

func TestRecipesFenceAPausedOwner(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(testing.TB) database{"PostgreSQL": postgreSQL, "MySQL": mySQL, "SQLite": sqLite} {
		t.Run(name, func(t *testing.T) {
			d := start(t)
			d.session(t,
				"CREATE TABLE accounts (id varchar(99) PRIMARY KEY, balance int, token bigint NOT NULL DEFAULT 0)",
				"CREATE TABLE log (id varchar(99), place int, epoch bigint, balance int)")
			recipes := map[string]func(*testing.T, table, string) account{
				"database": inTransactions, "single row": inOneRow, "service": behindAService, "log": inALog, "resource": behindALock,
			}
			if d.dialect == sqlguard.PostgreSQL {
				recipes["function"] = withTheFunction
			}
			for recipe, open := range recipes {
				// Epochs from init have 16 digits, and those of a cluster with a floor can exceed a float's precision.
				for _, epoch := range []uint64{9, 1_799_574_776_567_998, 1 << 60} {
					for resumeAt := range 3 {
						key := fmt.Sprint(recipe, "/", epoch, "/", resumeAt)
						t.Run(key, func(t *testing.T) {
							db := table{d, d.connect(t), sql.LevelDefault}
							testWithdrawals(t, open(t, db, key), guard.Token{Key: key, Epoch: epoch}, resumeAt)
						})
					}
				}
			}
		})
	}
}

// testWithdrawals resumes the first owner before the step of the second that has the index resumeAt.
func testWithdrawals(t *testing.T, a account, first guard.Token, resumeAt int) {
	second := guard.Token{Key: first.Key, Epoch: first.Epoch + 1}
	seenByFirst, err := a.read(first)
	require.NoError(t, err)
	require.Equal(t, 100, seenByFirst)

	var seenBySecond, balance int
	want := 100 - 30
	for i, step := range []func() error{
		func() (err error) { seenBySecond, err = a.read(second); return err },
		func() error { return a.write(second, seenBySecond-30) },
		func() (err error) { balance, err = a.read(second); return err },
	} {
		if i == resumeAt {
			err := a.write(first, seenByFirst-10)
			require.True(t, err == nil || isRejection(err), err)
			require.True(t, err == nil || i > 0, "the first owner was rejected before it had a successor: %v", err)
			if err == nil {
				want -= 10
			}
		}
		require.NoError(t, step())
	}
	require.Equal(t, want, balance, "an acknowledged withdrawal is lost")
	_, err = a.read(first)
	require.True(t, isRejection(err), "the former owner's read: %v", err)
}

// guideSQL returns the statements of a section's SQL blocks.
func guideSQL(t *testing.T, heading string) (blocks [][]string) {
	_, section, found := strings.Cut(readFromRoot(t, fencingGuide), "# "+heading+"\n")
	require.True(t, found, heading)
	section, _, _ = strings.Cut(section, "\n##")
	for _, match := range regexp.MustCompile("(?s)```sql\n(.*?)\n```").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, strings.Split(match[1], "\n"))
	}
	return blocks
}

// exec runs a statement whose arguments are marked with "?".
func (d table) exec(t *testing.T, statement string, args ...any) {
	for i := 1; d.dialect == sqlguard.PostgreSQL && strings.Contains(statement, "?"); i++ {
		statement = strings.Replace(statement, "?", fmt.Sprint("$", i), 1)
	}
	_, err := d.db.ExecContext(t.Context(), statement, args...)
	require.NoError(t, err)
}

// transact runs f after the check, and commits.
func (d table) transact(ctx context.Context, check checker, token guard.Token, f func(*sql.Tx) error) error {
	tx, err := d.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()
	if err := check(ctx, tx, token); err != nil {
		return err
	}
	if err := f(tx); err != nil {
		return err
	}
	return tx.Commit()
}

func (d table) checkedAccount(t *testing.T, key string, check checker) account {
	d.exec(t, d.put, key, "100")
	return account{
		read: func(token guard.Token) (balance int, err error) {
			err = d.transact(t.Context(), check, token, func(tx *sql.Tx) error {
				return tx.QueryRowContext(t.Context(), d.get, key).Scan(&balance)
			})
			return balance, err
		},
		write: func(token guard.Token, balance int) error {
			return d.transact(t.Context(), check, token, func(tx *sql.Tx) error {
				_, err := tx.ExecContext(t.Context(), d.put, key, strconv.Itoa(balance))
				return err
			})
		},
	}
}

func inTransactions(t *testing.T, d table, key string) account {
	return d.checkedAccount(t, key, d.dialect.Check)
}

func withTheFunction(t *testing.T, d table, key string) account {
	return d.checkedAccount(t, key, checkWith(guideSQL(t, "Guard PostgreSQL from another language")[0][0]))
}

func inOneRow(t *testing.T, d table, key string) account {
	d.exec(t, "INSERT INTO accounts (id, balance) VALUES (?, 100)", key)
	blocks := guideSQL(t, "Guard a single row")
	require.Len(t, blocks, 2)
	update := func(statement string, args ...any) error {
		result, err := d.db.ExecContext(t.Context(), statement, args...)
		require.NoError(t, err)
		if rows, err := result.RowsAffected(); rows == 0 {
			return errors.Join(errNoRow, err)
		}
		return nil
	}
	if d.dialect == sqlguard.MySQL {
		statements := blocks[1]
		return account{
			read: func(token guard.Token) (balance int, err error) {
				d.exec(t, statements[0], token.Epoch, key, token.Epoch)
				err = d.db.QueryRowContext(t.Context(), statements[1], key, token.Epoch).Scan(&balance)
				return balance, err
			},
			write: func(token guard.Token, balance int) error { return update(statements[2], balance, key, token.Epoch) },
		}
	}
	statements := blocks[0]
	// Some drivers of SQLite number the parameters in the order of their appearance.
	require.Regexp(t, `^[^$]*\$1[^$]*\$2[^$]*\$1[^$]*\$1[^$]*\$2[^$]*\$3[^$]*$`, strings.Join(statements, " "))
	return account{
		read: func(token guard.Token) (balance int, err error) {
			err = d.db.QueryRowContext(t.Context(), statements[0], token.Epoch, key).Scan(&balance)
			return balance, err
		},
		write: func(token guard.Token, balance int) error { return update(statements[1], balance, token.Epoch, key) },
	}
}

func behindAService(t *testing.T, d table, key string) account {
	stored := inTransactions(t, d, key)
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		token, err := httpguard.TokenOf(r.Header)
		assert.NoError(t, errors.Join(err, token.ValidateFor(key)))
		var balance int
		if r.Method == http.MethodGet {
			balance, err = stored.read(token)
		} else {
			_, err = fmt.Fscan(r.Body, &balance)
			assert.NoError(t, err)
			err = stored.write(token, balance)
		}
		if err != nil {
			httpguard.WriteError(w, err)
			return
		}
		_, _ = fmt.Fprint(w, balance)
	}))
	t.Cleanup(service.Close)
	send := func(method string, token guard.Token, body io.Reader) (balance int, err error) {
		request, err := http.NewRequestWithContext(t.Context(), method, service.URL, body)
		require.NoError(t, err)
		httpguard.SetToken(request.Header, token)
		response, err := service.Client().Do(request)
		require.NoError(t, err)
		defer response.Body.Close()
		if err := httpguard.ErrorOf(response); err != nil {
			return 0, err
		}
		_, err = fmt.Fscan(response.Body, &balance)
		return balance, err
	}
	return account{
		read: func(token guard.Token) (int, error) { return send(http.MethodGet, token, nil) },
		write: func(token guard.Token, balance int) error {
			_, err := send(http.MethodPut, token, strings.NewReader(strconv.Itoa(balance)))
			return err
		},
	}
}

// inALog uses a table that accepts every record. A read appends one without a balance.
func inALog(t *testing.T, d table, key string) account {
	places := 0
	// appendAndReadBack returns the balance up to the new record, and the error with which readers skip that.
	appendAndReadBack := func(token guard.Token, value sql.Null[int]) (balance int, skipped error) {
		places++
		d.exec(t, "INSERT INTO log VALUES (?, ?, ?, ?)", key, places, token.Epoch, value)
		rows, err := d.db.QueryContext(t.Context(), "SELECT epoch, balance FROM log WHERE id = '"+key+"' ORDER BY place")
		require.NoError(t, err)
		defer rows.Close()
		balance, newest := 100, uint64(0)
		for rows.Next() {
			require.NoError(t, rows.Scan(&token.Epoch, &value))
			skipped = token.CheckAgainst(newest)
			if skipped != nil {
				continue
			}
			newest = token.Epoch
			if value.Valid {
				balance = value.V
			}
		}
		require.NoError(t, rows.Err())
		return balance, skipped
	}
	return account{
		read: func(token guard.Token) (int, error) { return appendAndReadBack(token, sql.Null[int]{}) },
		write: func(token guard.Token, balance int) error {
			_, err := appendAndReadBack(token, sql.Null[int]{V: balance, Valid: true})
			return err
		},
	}
}

// epochRow stores an epoch in the data table, without any guard of the database.
type epochRow struct {
	table
	t    *testing.T
	name string
}

func (s epochRow) loadEpoch() (epoch uint64, err error) {
	err = s.db.QueryRowContext(s.t.Context(), s.get, s.name).Scan(&epoch)
	if errors.Is(err, sql.ErrNoRows) {
		return 0, nil
	}
	return epoch, err
}

func (s epochRow) saveEpoch(epoch uint64) error {
	_, err := s.db.ExecContext(s.t.Context(), s.put, s.name, fmt.Sprint(epoch))
	return err
}

type resource struct {
	key     string
	mu      sync.Mutex
	storage epochRow
}

func (r *resource) access(token guard.Token, readOrWrite func() error) error {
	if err := token.ValidateFor(r.key); err != nil {
		return err
	}
	r.mu.Lock() // until the access completes
	defer r.mu.Unlock()
	newest, err := r.storage.loadEpoch() // 0 if there is none
	if err != nil {
		return err
	}
	if err := token.CheckAgainst(newest); err != nil {
		return err
	}
	if token.Epoch > newest {
		if err := r.storage.saveEpoch(token.Epoch); err != nil { // durable
			return err
		}
	}
	return readOrWrite()
}

func behindALock(t *testing.T, d table, key string) account {
	method := regexp.MustCompile(`(?ms)^func \(r \*resource\) .*?^}$`)
	require.Equal(t, method.FindString(readFromRoot(t, fencingGuide)), method.FindString(readFromRoot(t, "holder/guard/realtest/recipes_test.go")))
	d.exec(t, d.put, key, "100")
	r := &resource{key: key, storage: epochRow{d, t, key + "/epoch"}}
	return account{
		read: func(token guard.Token) (balance int, err error) {
			err = r.access(token, func() error { return d.db.QueryRowContext(t.Context(), d.get, key).Scan(&balance) })
			return balance, err
		},
		write: func(token guard.Token, balance int) error {
			return r.access(token, func() error {
				d.exec(t, d.put, key, strconv.Itoa(balance))
				return nil
			})
		},
	}
}
