package fsm

import (
	"github.com/leasenode/leasenode/internal/state/query"
)

// Idle returns a page of keys that have been idle for at least q.For and have no forgotten floor.
// Errors: [ErrClosed], [*CorruptStateError].
func (f *FSM) Idle(q query.Idle) (query.IdleView, error) {
	view := query.IdleView{Next: q.After}
	err := f.read(func(tx *readTx) error {
		examined := 0
		for key, value := range tx.records(keyAfter(q.After)) {
			if examined == q.MaxExamined || len(view.Keys) == q.Limit {
				view.More = true
				return nil
			}
			examined++
			record, err := decodeNumbers(key, value)
			if err != nil {
				return err
			}
			view.Next = record.Key
			if record.ExpiredAt(q.Now) && record.ForgottenAtEpoch == 0 && q.Now.Sub(record.LeaseUntil) >= q.For {
				view.Keys = append(view.Keys, record.Key)
			}
		}
		return nil
	})
	return view, err
}
