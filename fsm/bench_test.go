package fsm_test

import (
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// scatterStride is a prime. Multiplying by it modulo n visits the numbers below n out of order.
const scatterStride = 7919

const (
	benchOwner     = "host-1/worker-1"
	benchRequestID = "request-0123456789"
)

var batchSizes = []int{1, 64, 512}

func benchKey(i int) string { return "orgs/organization-1/tenants/t-" + strconv.Itoa(1_000_000_000+i) }

// scatteredKey returns the ith of n keys, in an order that jumps across the B-tree.
func scatteredKey(i, n int) string { return benchKey(i * scatterStride % n) }

func benchRenewal(i int) protocol.Mutation { return renew(benchKey(i), benchOwner, 7, 10*time.Second) }

func perMutation(b *testing.B, size int) {
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*size), "ns/mutation")
}

// BenchmarkApply measures Apply for several batch sizes.
func BenchmarkApply(b *testing.B) {
	for _, size := range batchSizes {
		b.Run(fmt.Sprintf("acquire/%d", size), func(b *testing.B) { benchmarkAcquires(b, size) })
		b.Run(fmt.Sprintf("renew/%d", size), func(b *testing.B) { benchmarkRenews(b, size) })
	}
}

func benchmarkAcquires(b *testing.B, size int) {
	const keys = 100_000_007 // so many that none repeats
	m := openMachine(b, fsm.Settings{MaxKeys: 1 << 40})
	mutations := make([]protocol.Mutation, size)
	for n := 0; b.Loop(); n++ {
		for i := range mutations {
			mutations[i] = acquire(scatteredKey(n*size+i, keys), benchOwner, benchRequestID, 10*time.Second)
		}
		m.do(mutations...)
	}
	perMutation(b, size)
}

func benchmarkRenews(b *testing.B, size int) {
	const perEntry = 512
	const keys = 100 * perEntry
	m := openMachine(b, fsm.Settings{})
	for i := range keys / perEntry {
		m.do(mutationsFor(perEntry, func(j int) protocol.Mutation {
			return acquire(benchKey(i*perEntry+j), benchOwner, benchRequestID, 24*time.Hour)
		})...)
	}
	for n := 0; b.Loop(); n++ {
		m.since += time.Microsecond
		m.do(mutationsFor(size, func(i int) protocol.Mutation {
			return renew(scatteredKey(n*size+i, keys), benchOwner, 1, 24*time.Hour)
		})...)
	}
	perMutation(b, size)
}

// BenchmarkLoadSessions loads leases as 100 holders do: acquires in small entries, and later one entry
// per holder that attaches them. Set the number of leases with -benchtime, as in 1000000x.
func BenchmarkLoadSessions(b *testing.B) {
	const (
		holders   = 100
		perRound  = 200        // leases that each holder acquires before it attaches them
		knuthHash = 2654435761 // multiplying by it scatters 32-bit numbers
	)
	for name, stride := range map[string]uint32{"ordered": 1, "scattered": knuthHash} {
		b.Run(name, func(b *testing.B) {
			key := func(holder, i int) string { return fmt.Sprintf("tenant/%08x", uint32(i*holders+holder)*stride) }
			m := openMachine(b, fsm.Settings{})
			m.do(mutationsFor(holders, func(int) protocol.Mutation { return openSession(benchOwner, time.Hour) })...)
			perHolder := b.N / holders
			for first := 0; first < perHolder; first += perRound {
				n := min(perRound, perHolder-first)
				for i := range n {
					m.since += time.Millisecond
					m.do(mutationsFor(holders, func(h int) protocol.Mutation {
						return acquire(key(h, first+i), benchOwner, benchRequestID, time.Hour)
					})...)
				}
				for h := range holders {
					session := lease.SessionID(h + 1) // a renewal in a session attaches the lease
					m.do(mutationsFor(n, func(i int) protocol.Mutation {
						return inSession(session, renew(key(h, first+i), benchOwner, 1, time.Hour))
					})...)
				}
			}
			await(b, m, m.index)
			b.ReportMetric(float64(liveHeap())/(1<<20), "heap-MiB")
			b.ReportMetric(float64(m.Bytes())/(1<<20), "file-MiB")
		})
	}
}

func BenchmarkSession(b *testing.B) {
	m := openMachine(b, fsm.Settings{})
	id := m.fillSession(100_000, benchKey)
	b.Run("renew", func(b *testing.B) {
		for b.Loop() {
			m.since += time.Millisecond
			m.do(renewSession(id, "x", 0))
		}
	})
	b.Run("next-attached", func(b *testing.B) {
		for b.Loop() {
			if _, ok, err := m.NextAttached(id, ""); !ok {
				b.Fatal(err)
			}
		}
	})
	b.Run("snapshot", func(b *testing.B) {
		for b.Loop() {
			b.SetBytes(int64(len(m.snapshot())))
		}
	})
}

// mutationsFor returns the mutations for the numbers 0 to n-1.
func mutationsFor(n int, mutationAt func(i int) protocol.Mutation) []protocol.Mutation {
	mutations := make([]protocol.Mutation, n)
	for i := range mutations {
		mutations[i] = mutationAt(i)
	}
	return mutations
}

func BenchmarkEncode(b *testing.B) {
	for _, size := range batchSizes {
		b.Run(strconv.Itoa(size), func(b *testing.B) {
			mutations := mutationsFor(size, benchRenewal)
			for b.Loop() {
				batch(testStamp, mutations...)
			}
			perMutation(b, size)
		})
	}
}

func BenchmarkDecode(b *testing.B) {
	for _, size := range batchSizes {
		b.Run(strconv.Itoa(size), func(b *testing.B) {
			data := batch(testStamp, mutationsFor(size, benchRenewal)...)
			for b.Loop() {
				if _, _, err := fsm.DecodeBatch(data); err != nil {
					b.Fatal(err)
				}
			}
			perMutation(b, size)
		})
	}
}
