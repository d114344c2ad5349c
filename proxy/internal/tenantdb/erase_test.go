//go:build unix

package tenantdb

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

func TestStartDoesNotRepeatPastErasures(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		first := s.replica()
		first.start(acme).write("a").stop()
		require.NoError(t, first.Close())
		s.forget(acme) // it is listed first, so a stack of all keys would return it last
		const erased = 50
		for i := range erased {
			s.forget(fmt.Sprint("notes/former-", i))
		}

		r := s.replica()
		s.awaitNoObjects()
		require.Less(t, r.objects.requests.Load(), int64(erased))
	})
}

func TestStartFinishesAnInterruptedErasure(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		store := &interruptedStore{}
		store.delete = func(names []string) error {
			if strings.HasPrefix(names[0], indexDir) {
				return store.Store.Delete(t.Context(), names)
			}
			return objects.Permanent(objects.ErrUnavailable)
		}
		s.populate(acme)
		first := s.replica(store.install)
		s.forget(acme)
		s.await("the erasure fails", func() bool { return strings.Contains(s.log.String(), "cannot erase") })
		require.NoError(t, first.Close())

		s.replica()
		s.awaitNoObjects()
	})
}

func TestErasureKeepsTheIndexEntryOfTheNextOwner(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		deleting, written := make(chan struct{}, 1), make(chan struct{})
		store := &interruptedStore{}
		store.delete = func(names []string) error {
			if strings.Contains(fmt.Sprint(names), pages) {
				select {
				case deleting <- struct{}{}:
				default:
				}
				wakeup.Await(t.Context(), written)
			}
			return store.Store.Delete(t.Context(), names)
		}
		r := s.replica(store.install)
		r.start(acme).write("a").stop()
		s.forget(acme)
		<-deleting
		next := r.start(acme).write("b")
		close(written)
		s.await("the erasure ends", func() bool { return strings.Contains(s.log.String(), "erased a forgotten database") })

		indexedAt, err := next.tenant.readIndex(t.Context())
		require.NoError(t, err)
		require.Equal(t, next.lease.Epoch(), indexedAt.Lease)
	})
}
