package timerheap

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
)

// Random operations are applied both to a heap and to want, which maps each timer to its time.
func TestFirstReturnsEarliestTimer(t *testing.T) {
	var h Heap[int64, int]
	var all [8]Timer[int64, int]
	want := map[int]int64{}
	random := rand.New(rand.NewPCG(1, 2))
	for step := range 5000 {
		if i := random.IntN(len(all)); random.IntN(2) == 0 {
			want[i] = random.Int64N(20)
			h.Set(&all[i], i, want[i])
		} else {
			delete(want, i)
			h.Remove(&all[i])
		}
		first, at, ok := h.First()
		correct := ok == (len(want) > 0)
		if correct && ok {
			earliest := slices.Min(slices.Collect(maps.Values(want)))
			correct = at == want[first] && at == earliest
		}
		if !correct {
			t.Fatalf("step %d: First() = %d, %d, %t, want the earliest of %v", step, first, at, ok, want)
		}
	}
}
