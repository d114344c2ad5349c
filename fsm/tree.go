package fsm

import "github.com/tidwall/btree"

// tree hides a [*btree.BTreeG] behind an interface, only to save build time. If a field of [FSM] led to the
// generic type, every importing package would compile all its methods again, which takes about 2 s each.
type tree[T any] interface {
	Get(T) (T, bool)
	Set(T) (T, bool)
	Delete(T) (T, bool)
	Len() int
	Scan(func(T) bool)
	Ascend(from T, yield func(T) bool)
}

// concrete returns the underlying B-tree, for methods such as Copy and Iter. Those cannot be in the interface,
// because their results have the generic type.
func concrete(rows tree[row]) *btree.BTreeG[row] { return rows.(*btree.BTreeG[row]) }
