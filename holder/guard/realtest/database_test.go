package realtest_test

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"
	_ "modernc.org/sqlite"

	"github.com/leasenode/leasenode/holder/guard/sqlguard"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// database is a running database with the test tables.
type database struct {
	dialect sqlguard.Dialect
	open    func() (*sql.DB, error)
	source  string // the connection string; PostgreSQL only
	user    string // the role; PostgreSQL only
	dir     string // the directory of the socket; PostgreSQL only
	// levels are the isolation levels of its transactions.
	levels []sql.IsolationLevel
	// put sets the value of a key.
	put string
	// get reads the value of a key.
	get string
}

func databases() map[string]func(testing.TB) database {
	return map[string]func(testing.TB) database{"PostgreSQL": patientPostgreSQL, "MySQL": mySQL, "SQLite": sqLite}
}

// postgreSQL leaves its test to "make test-full", because most depend on the guard's time limits.
func postgreSQL(t testing.TB) database {
	testsize.Full(t, "depends on real time")
	return startPostgreSQL(t)
}

func startPostgreSQL(t testing.TB) database {
	path := findBinary(t, "postgres", "/usr/lib/postgresql/*/bin")
	s := newServer(t)
	data := filepath.Join(s.dir, "data")
	s.run(t, filepath.Join(filepath.Dir(path), "initdb"), "--pgdata", data, "--username", "test", "--auth", "trust", "-N")
	source := fmt.Sprintf("host=%s user=test dbname=postgres", s.dir)
	d := database{
		dialect: sqlguard.PostgreSQL,
		source:  source,
		user:    "test",
		dir:     s.dir,
		open:    func() (*sql.DB, error) { return sql.Open("pgx", source) },
		levels:  []sql.IsolationLevel{sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable},
		put:     `INSERT INTO data (name, value) VALUES ($1, $2) ON CONFLICT (name) DO UPDATE SET value = excluded.value`,
		get:     `SELECT value FROM data WHERE name = $1`,
	}
	s.start(t, d.ping, path, "-D", data, "-k", s.dir, "-c", "listen_addresses=", "-c", "max_connections=300")
	d.migrate(t, `CREATE TABLE data (name text PRIMARY KEY, value text)`)
	return d
}

// revokeTerminate keeps all but superusers from ending sessions.
const revokeTerminate = `DO $$ BEGIN EXECUTE 'REVOKE EXECUTE ON FUNCTION ' || 'pg_terminate_backend'::regproc::regprocedure || ' FROM PUBLIC'; END $$`

// patientPostgreSQL returns a database in which a successor always waits, so that a test can rely on a former owner's
// commit however slow the machine is.
func patientPostgreSQL(t testing.TB) database {
	admin := postgreSQL(t)
	admin.session(t, revokeTerminate, "GRANT CREATE ON DATABASE postgres TO PUBLIC")
	return admin.newRole(t, "app")
}

// with returns the PostgreSQL database d with another connection parameter, such as "user=app".
func (d database) with(parameter string) database {
	source := d.source + " " + parameter
	d.source = source
	d.open = func() (*sql.DB, error) { return sql.Open("pgx", source) }
	return d
}

// newRole returns the PostgreSQL database d as a new role that may only use the tables.
func (d database) newRole(t testing.TB, name string) database {
	d.session(t, "CREATE ROLE "+name+" LOGIN", "GRANT SELECT, INSERT, UPDATE ON data, leasenode_guard TO "+name)
	d.user = name
	return d.with("user=" + name)
}

// newDatabase runs the statements in a new database of d's PostgreSQL server, and returns its parameter for with.
func (d database) newDatabase(t testing.TB, statements ...string) string {
	name := "db_" + strings.ToLower(rand.Text())
	d.session(t, "CREATE DATABASE "+name)
	d.with("dbname="+name).session(t, statements...)
	return "dbname=" + name
}

// behindPgBouncer returns the PostgreSQL database d behind a new PgBouncer, which assigns one of its poolSize
// connections to each transaction.
func (d database) behindPgBouncer(t testing.TB) database {
	path := findBinary(t, "pgbouncer", "/usr/sbin")
	s := newServer(t)
	config := filepath.Join(s.dir, "pgbouncer.ini")
	text := fmt.Sprintf("[databases]\npostgres = host=%s user=%s\n[pgbouncer]\n"+
		"unix_socket_dir = %s\nlisten_port = 5432\nauth_type = any\npool_mode = transaction\ndefault_pool_size = %d\n",
		d.dir, d.user, s.dir, poolSize)
	if err := os.WriteFile(config, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	// Prepared statements belong to one connection of the pool.
	source := fmt.Sprintf("host=%s user=test dbname=postgres default_query_exec_mode=exec", s.dir)
	d.source, d.dir = source, s.dir
	d.open = func() (*sql.DB, error) { return sql.Open("pgx", source) }
	s.start(t, d.ping, path, config)
	return d
}

// mySQL starts the first mysqld on PATH, which can be Oracle's or MariaDB's.
func mySQL(t testing.TB) database {
	testsize.Full(t, "starts a database server")
	path := findBinary(t, "mysqld", "/usr/sbin")
	s := newServer(t)
	s.as = nil // the binary can be in a home directory; --user lets it run as root
	me, err := user.Current()
	if err != nil {
		t.Fatal(err)
	}
	data := filepath.Join(s.dir, "data")
	socket := filepath.Join(s.dir, "socket")
	version, output := s.command(t.Context(), path, "--version")
	if err := version.Run(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	t.Logf("%s", output)
	flags := []string{"--no-defaults", "--datadir=" + data, "--user=" + me.Username}
	if strings.Contains(output.String(), "MariaDB") {
		s.run(t, findBinary(t, "mariadb-install-db"), append(flags, "--auth-root-authentication-method=normal")...)
	} else {
		flags = append(flags, "--mysqlx=0") // its socket would be shared by all servers
		s.run(t, path, append(flags, "--initialize-insecure")...)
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
	s.start(t, d.ping, path, append(flags, "--socket="+socket, "--skip-networking", "--pid-file="+filepath.Join(s.dir, "pid"))...)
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
