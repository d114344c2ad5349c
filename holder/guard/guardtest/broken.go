package guardtest

import (
	"context"
	"errors"
	"maps"
	"strconv"
	"strings"
	"sync"

	"github.com/leasenode/leasenode/holder/guard"
)

// Broken returns new subjects, by name, whose guards break one rule each.
func Broken() map[string]Subject {
	return map[string]Subject{
		"ChecksNothing":           ruled(checksNothing),           // every write is done
		"ChecksWithoutLock":       wrapped(checksWithoutLock),     // another write comes between the check and the write
		"ChecksBeforeItWaits":     checksBeforeItWaits(),          // a newer write comes while it waits for the lock
		"SharesKeys":              wrapped(sharesKeys),            // keys that differ by upper case only are one
		"ForgetsAtRestart":        forgetsAtRestart(),             // each process begins without a token
		"ComparesAsText":          ruled(comparesAsText),          // "9" is newer than "10"
		"ComparesAsFloats":        ruled(comparesAsFloats),        // large epochs are equal to their neighbours
		"AdmitsOlderAfterEqual":   ruled(admitsOlderAfterEqual),   // an equal token clears what was seen
		"RemembersWhatItRejected": ruled(remembersWhatItRejected), // a refused token is the newest one
		"RejectsEqual":            ruled(rejectsEqual),            // an owner writes once
		"TakesAnyToken":           takesAnyToken(),                // epochs outside of the limits are remembered
		"RestoresWithoutTokens":   restoresWithoutTokens(),        // a backup has the data only
	}
}

// wrapped returns a subject whose processes share a Memory that do asks in a wrong way.
func wrapped(do func(context.Context, *Memory, guard.Token, func(context.Context) error) error) Subject {
	m := NewMemory()
	return Guarded(func(context.Context) (guard.Guard, error) {
		return guardFunc(func(ctx context.Context, token guard.Token, write func(context.Context) error) error {
			return do(ctx, m, token, write)
		}), nil
	})
}

type guardFunc func(context.Context, guard.Token, func(context.Context) error) error

func (f guardFunc) Do(ctx context.Context, token guard.Token, write func(context.Context) error) error {
	return f(ctx, token, write)
}

// ruled returns a subject whose processes share a Memory with another rule.
func ruled(admit func(guard.Token, uint64) (uint64, error)) Subject {
	m := NewMemory()
	m.admit = admit
	return Guarded(func(context.Context) (guard.Guard, error) { return m, nil })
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
	return Guarded(func(context.Context) (guard.Guard, error) {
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
		}), nil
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
	return Guarded(func(context.Context) (guard.Guard, error) { return NewMemory(), nil })
}

func restoresWithoutTokens() Subject {
	m := NewMemory()
	s, all := guardedValues(func(context.Context) (guard.Guard, error) { return m, nil })
	s.Backup = func(context.Context) (func(context.Context) error, error) {
		saved := maps.Clone(all.byKey)
		return func(context.Context) error {
			all.byKey, m = saved, NewMemory()
			return nil
		}, nil
	}
	return s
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

// admitsOlderAfterEqual is what comes of a database that counts the rows that an UPDATE has
// changed: an equal token changes none, which looks like a key without a row.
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
	return Guarded(func(context.Context) (guard.Guard, error) { return m, nil })
}
