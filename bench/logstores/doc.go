// Package logstores contains benchmarks that compare Raft log stores on the disk of TMPDIR. See
// docs/internals/log-stores.md for leasenode's two stores.
//
//	go test ./logstores -run '^$' -bench . -count 5
package logstores
