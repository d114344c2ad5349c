// Package realtest tests sqlguard against real databases. It is a separate module so that users of
// leasenode do not depend on their drivers.
//
// SQLite runs in process. PostgreSQL, PgBouncer, and MySQL or MariaDB, run in temporary directories
// if their binaries are on PATH or in Debian's directories. Otherwise their tests are skipped.
package realtest
