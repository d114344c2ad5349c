// Package realtest tests sqlguard and objectguard against real databases and a real object store.
// It is a separate module so that users of leasenode do not depend on their drivers.
//
// SQLite runs in process. PostgreSQL, MySQL or MariaDB, and the S3-compatible SeaweedFS run in
// temporary directories if their binaries are on PATH or in Debian's PostgreSQL directory.
// Otherwise their tests are skipped.
package realtest
