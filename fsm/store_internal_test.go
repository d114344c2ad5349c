package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func newTestStore(t *testing.T) *store {
	s, err := createStore(filepath.Join(t.TempDir(), "store"), Limits{MmapBytes: 256 << 20})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.remove()) })
	return s
}

// The store is a bbolt file with its own code for reading, which verifies checksums. This test applies random writes to
// both a store and a map, and compares them. The writes make bbolt's tree grow to several levels, and shrink until it
// has no page of its own. A read that began before a write must not see that write.
func TestStoreAgreesWithAMap(t *testing.T) {
	const keys = 300
	s := newTestStore(t)
	r := rand.New(rand.NewPCG(1, 1))
	model := map[string][]byte{}
	// Keys of 400 bytes fill pages quickly, which makes the tree deep.
	key := func(i int) string { return fmt.Sprintf("%0400d", i%keys) }
	// write commits a random run of consecutive keys, each either deleted or set to a value of up to 8 KiB.
	write := func(deletePercent int) {
		var writes []keyValue
		first := r.IntN(keys)
		end := first + r.IntN(keys) // key wraps around
		for i := first; i < end; i++ {
			w := keyValue{key: []byte(key(i))}
			delete(model, key(i))
			if r.IntN(100) >= deletePercent {
				w.value = bytes.Repeat([]byte{byte(end - i)}, 1<<r.IntN(14))
				model[key(i)] = w.value
			}
			writes = append(writes, w)
		}
		require.NoError(t, s.write(storeBatch{recordsBucket: writes}, randomFill))
	}
	// check begins a read, commits three writes, and checks that the read still sees the earlier content.
	check := func(round int) {
		tx, err := s.begin()
		require.NoError(t, err)
		defer tx.close()
		want := maps.Clone(model)
		start := key(r.IntN(keys))
		// Four rounds each of growing, shrinking and only deleting.
		deletePercents := []int{10, 90, 100}
		phase := round / 4 % len(deletePercents)
		for range 3 {
			write(deletePercents[phase])
		}

		for i := range keys {
			if got, err := tx.get(recordsBucket, key(i)); err != nil || !bytes.Equal(got, want[key(i)]) {
				t.Fatalf("round %d: get(%d) = %.8x, %v; want %.8x", round, i, got, err, want[key(i)])
			}
		}

		// A listing from start has the remaining keys, in order.
		var got []string
		for r := range (&overlay{file: tx, delayed: newDelayedRows().rows}).rows(recordsBucket, rowRange{start: start}) {
			got = append(got, r.key)
		}
		maps.DeleteFunc(want, func(key string, _ []byte) bool { return key < start })
		if tx.err != nil || !slices.Equal(got, slices.Sorted(maps.Keys(want))) {
			t.Fatalf("round %d: listed %d keys, %v; want %d in order", round, len(got), tx.err, len(want))
		}
	}
	for round := range 40 {
		check(round)
	}
}

// Before a write, the store verifies the pages that bbolt will read. Here a page becomes corrupt just after that, and
// the write must still fail. Byte 3 is in the page's ID, which bbolt checks. Byte 1000 is in a value, which bbolt
// copies unchecked.
func TestStoreDetectsCorruptionDuringACommit(t *testing.T) {
	for name, offset := range map[string]int64{"bbolt panics": 3, "bbolt copies it": 1000} {
		t.Run(name, func(t *testing.T) {
			s := newTestStore(t)
			put := func(key string) error {
				w := keyValue{key: []byte(key), value: make([]byte, s.pageSize/2)}
				return s.write(storeBatch{recordsBucket: {w}}, randomFill)
			}
			require.NoError(t, put("a"))

			// Mark the page of "a" as already verified by the next transaction, and then overwrite one of its bytes.
			leaf := s.latest.Load().root.children[recordsBucket]
			leaf.verifiedInTx = s.tracker.txID + 1
			file, err := os.OpenFile(s.file.Name(), os.O_WRONLY, 0)
			require.NoError(t, err)
			_, err = file.WriteAt([]byte{1}, int64(leaf.id)*int64(s.pageSize)+offset)
			require.NoError(t, errors.Join(err, file.Close()))

			if err := put("b"); !errors.As(err, new(*CorruptStateError)) {
				t.Errorf("write = %v, want a CorruptStateError", err)
			}
		})
	}
}

// countingFile counts the reads of a file.
type countingFile struct {
	*os.File
	reads int
}

func (f *countingFile) ReadAt(p []byte, at int64) (int, error) {
	f.reads++
	return f.File.ReadAt(p, at)
}

func TestAbsentKeysSeldomReadAPage(t *testing.T) {
	const keys = 4000
	s := newTestStore(t)
	key := func(i int) string { return fmt.Sprintf("%08x", uint32(i)*2654435761) }
	var writes []keyValue
	for i := range keys {
		writes = append(writes, keyValue{[]byte(key(i)), make([]byte, 50+i%100)})
	}
	require.NoError(t, s.write(storeBatch{recordsBucket: writes}, randomFill))

	tx, err := s.begin()
	require.NoError(t, err)
	defer tx.close()
	file := &countingFile{File: s.file}
	tx.lookups[recordsBucket].reader.file = file
	for i := range keys {
		value, err := tx.get(recordsBucket, key(keys+i))
		require.NoError(t, err)
		require.Nil(t, value)
	}
	require.Less(t, file.reads, keys/20)
}
