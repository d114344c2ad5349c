package tenantdb

import (
	"context"
	"errors"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// changesRegistration reports whether e affects the store's registration. [Manager.watchLoop] then signals
// m.recheckStore.
func (m *Manager) changesRegistration(e lease.Event) bool {
	return (e.Kind == lease.Forgotten || e.Kind == lease.Retired) && e.Record.Key == m.config.Store.registrationKey()
}

// checkStoreLoop checks the store whenever its registration changes. If the service has moved to another store,
// it stops the manager, because no successor would see its uploads.
func (m *Manager) checkStoreLoop(ctx context.Context) {
	for await(ctx, m.recheckStore) {
		err := m.config.Store.checkRegistration(ctx, m.config.Cluster)
		if errors.Is(err, ErrWrongStore) {
			m.stop(err)
		} else if err != nil {
			// The check could not be made. Keep trying, because an outage of this store is just when an operator
			// would move the service to another.
			sleep(ctx, maxRetryDelay)
			wakeup.Signal(m.recheckStore)
		}
	}
}
