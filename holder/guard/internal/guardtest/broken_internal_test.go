package guardtest

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync"

	"github.com/leasenode/leasenode/holder/guard"
)

// BrokenSubjects returns new subjects, by name, whose guards each violate one rule.
func BrokenSubjects() map[string]Subject {
	return map[string]Subject{
		"ChecksNothing":           subjectWithRule(checksNothing),           // accepts every write
		"ChecksWithoutLock":       subjectWithDo(checksWithoutLock),         // another write comes between the check and the write
		"ChecksBeforeItWaits":     checksBeforeItWaits(),                    // a newer write comes while it waits for the lock
		"SharesKeys":              subjectWithDo(sharesKeys),                // treats keys as case-insensitive
		"ForgetsAtRestart":        forgetsAtRestart(),                       // each process begins without a token
		"ComparesAsText":          subjectWithRule(comparesAsText),          // "9" is newer than "10"
		"ComparesAsFloats":        subjectWithRule(comparesAsFloats),        // loses precision on large epochs
		"AdmitsOlderAfterEqual":   subjectWithRule(admitsOlderAfterEqual),   // an equal token clears the stored epoch
		"RemembersWhatItRejected": subjectWithRule(remembersWhatItRejected), // stores a rejected token
		"RejectsEqual":            subjectWithRule(rejectsEqual),            // allows only one write per epoch
		"TakesAnyToken":           takesAnyToken(),                          // stores invalid epochs
	}
}

// subjectWithDo returns a subject whose processes share a Memory, which do misuses.
func subjectWithDo(do func(context.Context, *Memory, guard.Token, func(context.Context) error) error) Subject {
	m := NewMemory()
	return ForGuard(func() Guard {
		return guardFunc(func(ctx context.Context, token guard.Token, write func(context.Context) error) error {
			return do(ctx, m, token, write)
		})
	})
}

type guardFunc func(context.Context, guard.Token, func(context.Context) error) error

func (f guardFunc) Do(ctx context.Context, token guard.Token, write func(context.Context) error) error {
	return f(ctx, token, write)
}

// subjectWithRule returns a subject whose processes share a Memory with another rule.
func subjectWithRule(admit func(guard.Token, uint64) (uint64, error)) Subject {
	m := NewMemory()
	m.admit = admit
	return ForGuard(func() Guard { return m })
}

func checksWithoutLock(ctx context.Context, m *Memory, token guard.Token, write func(context.Context) error) error {
	if err := m.Do(ctx, token, func(context.Context) error { return nil }); err != nil {
		return err
	}
	return write(ctx)
}

func checksBeforeItWaits() Subject {
	lock := NewMemory()
	lock.admit = checksNothing
	var mu sync.Mutex
	newest := map[string]uint64{}
	return ForGuard(func() Guard {
		return guardFunc(func(ctx context.Context, token guard.Token, write func(context.Context) error) error {
			mu.Lock()
			err := errors.Join(token.Validate(), token.CheckAgainst(newest[token.Key]))
			mu.Unlock()
			if err != nil {
				return err
			}
			return lock.Do(ctx, token, func(ctx context.Context) error {
				mu.Lock()
				newest[token.Key] = max(newest[token.Key], token.Epoch)
				mu.Unlock()
				return write(ctx)
			})
		})
	})
}

func sharesKeys(ctx context.Context, m *Memory, token guard.Token, write func(context.Context) error) error {
	key := token.Key
	token.Key = strings.ToLower(key)
	err := m.Do(ctx, token, write)
	if stale, ok := errors.AsType[*guard.StaleError](err); ok {
		stale.Key = key
	}
	return err
}

func forgetsAtRestart() Subject {
	return ForGuard(func() Guard { return NewMemory() })
}

func checksNothing(token guard.Token, _ uint64) (uint64, error) { return token.Epoch, nil }

func comparesAsText(token guard.Token, newest uint64) (uint64, error) {
	if newest != 0 && strconv.FormatUint(token.Epoch, 10) < strconv.FormatUint(newest, 10) {
		return newest, &guard.StaleError{Key: token.Key, Epoch: token.Epoch, Newest: newest}
	}
	return token.Epoch, nil
}

func comparesAsFloats(token guard.Token, newest uint64) (uint64, error) {
	if float64(token.Epoch) < float64(newest) {
		return newest, &guard.StaleError{Key: token.Key, Epoch: token.Epoch, Newest: newest}
	}
	return token.Epoch, nil
}

// admitsOlderAfterEqual mimics a database that counts changed rows: an UPDATE with an equal token
// changes none, which looks like a missing row.
func admitsOlderAfterEqual(token guard.Token, newest uint64) (uint64, error) {
	if token.Epoch == newest {
		return 0, nil
	}
	return admit(token, newest)
}

func remembersWhatItRejected(token guard.Token, newest uint64) (uint64, error) {
	_, err := admit(token, newest)
	return token.Epoch, err
}

func rejectsEqual(token guard.Token, newest uint64) (uint64, error) {
	if token.Epoch == newest {
		return newest, &guard.StaleError{Key: token.Key, Epoch: token.Epoch, Newest: newest}
	}
	return admit(token, newest)
}

func takesAnyToken() Subject {
	m := NewMemory()
	m.validate = func(guard.Token) error { return nil }
	return ForGuard(func() Guard { return m })
}
