package realtest_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"
	_ "modernc.org/sqlite"

	"github.com/leasenode/leasenode/holder/guard/sqlguard"
)

// database is a running database with the test tables.
type database struct {
	dialect sqlguard.Dialect
	open    func() (*sql.DB, error)
	source  string // the connection string; PostgreSQL only
	// levels are the isolation levels of its transactions.
	levels []sql.IsolationLevel
	// put sets the value of a key.
	put string
	// get reads the value of a key.
	get string
}

func databases() map[string]func(testing.TB) database {
	return map[string]func(testing.TB) database{"PostgreSQL": postgreSQL, "MySQL": mySQL, "SQLite": sqLite}
}

func postgreSQL(t testing.TB) database {
	path := findBinary(t, "postgres", "/usr/lib/postgresql/*/bin")
	s := newServer(t)
	data := filepath.Join(s.dir, "data")
	s.run(t, filepath.Join(filepath.Dir(path), "initdb"), "--pgdata", data, "--username", "test", "--auth", "trust", "--no-sync")
	source := fmt.Sprintf("host=%s user=test dbname=postgres", s.dir)
	d := database{
		dialect: sqlguard.PostgreSQL,
		source:  source,
		open:    func() (*sql.DB, error) { return sql.Open("pgx", source) },
		levels:  []sql.IsolationLevel{sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable},
		put:     `INSERT INTO data (name, value) VALUES ($1, $2) ON CONFLICT (name) DO UPDATE SET value = excluded.value`,
		get:     `SELECT value FROM data WHERE name = $1`,
	}
	s.start(t, d.ping, path, "-D", data, "-k", s.dir, "-c", "listen_addresses=")
	d.migrate(t, `CREATE TABLE data (name text PRIMARY KEY, value text)`)
	return d
}

func mySQL(t testing.TB) database {
	path := findBinary(t, "mysqld", "/usr/sbin")
	s := newServer(t)
	data := filepath.Join(s.dir, "data")
	socket := filepath.Join(s.dir, "socket")
	version, output := s.command(t.Context(), path, "--version")
	if err := version.Run(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	t.Logf("%s", output)
	if strings.Contains(output.String(), "MariaDB") {
		s.run(t, findBinary(t, "mariadb-install-db"), "--no-defaults", "--datadir="+data, "--auth-root-authentication-method=normal")
	} else {
		s.run(t, path, "--no-defaults", "--initialize-insecure", "--datadir="+data)
	}
	d := database{
		dialect: sqlguard.MySQL,
		open: func() (*sql.DB, error) {
			config := mysql.NewConfig()
			config.User = "root"
			config.Net = "unix"
			config.Addr = socket
			config.DBName = "mysql"
			return sql.Open("mysql", config.FormatDSN())
		},
		levels: []sql.IsolationLevel{sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable},
		put:    `INSERT INTO data (name, value) VALUES (?, ?) ON DUPLICATE KEY UPDATE value = VALUES(value)`,
		get:    `SELECT value FROM data WHERE name = ?`,
	}
	s.start(t, d.ping, path, "--no-defaults", "--datadir="+data, "--socket="+socket, "--skip-networking", "--pid-file="+filepath.Join(s.dir, "pid"))
	d.migrate(t, `CREATE TABLE data (name varbinary(512) PRIMARY KEY, value varbinary(512)) ENGINE=InnoDB`)
	return d
}

func sqLite(t testing.TB) database {
	file := filepath.Join(t.TempDir(), "data.sqlite")
	d := database{
		dialect: sqlguard.SQLite,
		open: func() (*sql.DB, error) {
			return sql.Open("sqlite", "file:"+file+"?_pragma=busy_timeout(60000)&_pragma=journal_mode(WAL)&_pragma=synchronous(FULL)")
		},
		levels: []sql.IsolationLevel{sql.LevelDefault},
		put:    `INSERT INTO data (name, value) VALUES (?, ?) ON CONFLICT (name) DO UPDATE SET value = excluded.value`,
		get:    `SELECT value FROM data WHERE name = ?`,
	}
	d.migrate(t, `CREATE TABLE data (name text PRIMARY KEY, value text)`)
	return d
}

// connect returns a pool of connections that is closed with the test.
func (d database) connect(t testing.TB) *sql.DB {
	t.Helper()
	db, err := d.open()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = db.Close() })
	return db
}

// ping checks that the database accepts connections.
func (d database) ping(ctx context.Context) error {
	db, err := d.open()
	if err != nil {
		return err
	}
	return errors.Join(db.PingContext(ctx), db.Close())
}

// migrate creates the tables. It applies the guard's schema twice, which must be idempotent.
func (d database) migrate(t testing.TB, data string) {
	t.Helper()
	db := d.connect(t)
	for _, statement := range []string{data, d.dialect.Schema(), d.dialect.Schema()} {
		if _, err := db.ExecContext(t.Context(), statement); err != nil {
			t.Fatalf("%s: %v", statement, err)
		}
	}
}

// rowQuerier is a pool, a connection or a transaction.
type rowQuerier interface {
	QueryRowContext(context.Context, string, ...any) *sql.Row
}

// read returns the value of key, or "".
func (d database) read(ctx context.Context, from rowQuerier, key string) (value string, err error) {
	err = from.QueryRowContext(ctx, d.get, key).Scan(&value)
	if errors.Is(err, sql.ErrNoRows) {
		return "", nil
	}
	return value, err
}
