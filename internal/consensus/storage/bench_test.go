package storage_test

import (
	"fmt"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// BenchmarkWrite appends batches of typical sizes to a log in the temporary directory. To measure
// bytes written, use the disk's counters: the process's count whole folios, and overstate it.
func BenchmarkWrite(b *testing.B) {
	for _, load := range []struct{ entries, bytes int }{{1, 100}, {64, 96}} {
		b.Run(fmt.Sprintf("%dx%dB", load.entries, load.bytes), func(b *testing.B) {
			s, err := storage.Open(storage.Config{
				Dir: b.TempDir(), Logger: hclog.NewNullLogger(), Registry: prometheus.NewRegistry(),
				OnFailure: func(err error) { b.Error(err) }, OnHang: func(err error) { b.Error(err) },
				IsLeader: func() bool { return false },
			})
			if err != nil {
				b.Fatal(err)
			}
			var next uint64
			data := make([]byte, load.bytes)
			logs := make([]*raft.Log, load.entries)
			b.ReportAllocs()
			for b.Loop() {
				for i := range logs {
					next++
					logs[i] = &raft.Log{Index: next, Term: 1, Data: data}
				}
				if err := s.Logs.StoreLogs(logs); err != nil {
					b.Fatal(err)
				}
			}
			if err := s.Close(); err != nil {
				b.Fatal(err)
			}
		})
	}
}
