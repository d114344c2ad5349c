// Package sqlitetest runs the chaos harness against "leasenode proxy --sqlite". It has only tests,
// which "make chaos-sqlite" runs. Start with TestSQLiteChaos.
//
// The Node.js and Python examples, and testdata/mixed.py, must pass on a directory and on SeaweedFS. Each control
// is a proxy without one safety rule, and must lose data: that shows that the faults reach the rule. Both are built
// with low thresholds, so that small databases are merged, cached and cleaned up too.
//
// testdata/leader.py runs with --key main and priorities, so that failbacks coincide with the faults.
// Two further trials run "database exec" and "service move" during the faults, and kill some of those commands.
//
// A case that is inconclusive runs once more, alone, after all others. A violation is never repeated.
package sqlitetest
