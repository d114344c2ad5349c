package fsm

import "github.com/tidwall/btree"

// tree is a [*btree.BTreeG]. No field or method has that type, because every package that reaches it
// from [FSM] would compile all methods of each instance again, which takes about 2 s per package.
type tree[T any] interface {
	Get(T) (T, bool)
	Set(T) (T, bool)
	Delete(T) (T, bool)
	Len() int
	Scan(func(T) bool)
	Ascend(from T, yield func(T) bool)
}

// concrete gives access to the methods whose results would expose the type.
func concrete(rows tree[row]) *btree.BTreeG[row] { return rows.(*btree.BTreeG[row]) }
