package fsm

import (
	"strings"

	"github.com/leasenode/leasenode/internal/state/query"
)

// Idle returns a page of keys that have been idle for at least q.For and have no forgotten floor.
// Errors: [ErrClosed], [*CorruptStateError].
func (f *FSM) Idle(q query.Idle) (query.IdleView, error) {
	view := query.IdleView{Next: q.After}
	err := f.read(func(tx *readTx) error {
		for key, value := range tx.records(max(q.Prefix, keyAfter(q.After))) {
			if !strings.HasPrefix(key, q.Prefix) {
				break
			}
			if view.Examined == q.MaxExamined {
				view.More = true
				return nil
			}
			view.Examined++
			record, err := decodeNumbers(key, value)
			if err != nil {
				return err
			}
			view.Next = record.Key
			if record.ExpiredAt(q.Now) && record.ForgottenAtEpoch == 0 && q.Now.Sub(record.LeaseUntil) >= q.For {
				view.Keys = append(view.Keys, query.IdleKey{Key: key, Since: record.LeaseUntil})
			}
		}
		return nil
	})
	return view, err
}
