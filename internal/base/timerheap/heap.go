// Package timerheap orders values by the time at which they are due. It reads no clock, and
// imports only the standard library.
package timerheap

import "container/heap"

// Timer is an entry in at most one [Heap]. The zero value is ready to use. Do not copy a Timer that
// is in a heap.
type Timer[T ~int64, V any] struct {
	value V
	at    T
	// place is the timer's index in the heap plus 1, so that the zero value means "not in a heap".
	place int
}

// Heap orders values of type V by deadlines of type T. The zero value is empty. It is not safe for
// concurrent use.
type Heap[T ~int64, V any] struct{ timers timers[T, V] }

// Set schedules value, adding t to the heap or updating it.
func (h *Heap[T, V]) Set(t *Timer[T, V], value V, at T) {
	t.value = value
	t.at = at
	if t.place == 0 {
		heap.Push(&h.timers, t)
	} else {
		heap.Fix(&h.timers, t.place-1)
	}
}

// Remove removes t, if it is in the heap.
func (h *Heap[T, V]) Remove(t *Timer[T, V]) {
	if t.place > 0 {
		heap.Remove(&h.timers, t.place-1)
	}
}

// First returns the value that is due first and its time, or false if the heap is empty.
func (h *Heap[T, V]) First() (value V, at T, ok bool) {
	if len(h.timers) == 0 {
		return value, 0, false
	}
	return h.timers[0].value, h.timers[0].at, true
}

// timers implements [heap.Interface].
type timers[T ~int64, V any] []*Timer[T, V]

func (s timers[T, V]) Len() int           { return len(s) }
func (s timers[T, V]) Less(i, j int) bool { return s[i].at < s[j].at }

func (s timers[T, V]) Swap(i, j int) {
	s[i], s[j] = s[j], s[i]
	s[i].place, s[j].place = i+1, j+1
}

func (s *timers[T, V]) Push(x any) {
	t := x.(*Timer[T, V])
	*s = append(*s, t)
	t.place = len(*s)
}

func (s *timers[T, V]) Pop() any {
	last := len(*s) - 1
	t := (*s)[last]
	(*s)[last] = nil
	*s = (*s)[:last]
	t.place = 0
	return t
}
