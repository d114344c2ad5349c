package tenantdb

import (
	"context"
	"errors"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// This file notices when an operator moves a running service to another store (a bucket or directory). The cluster
// records which store a service uses in a special key, the store's "registration": see registration.go.

// changesRegistration reports whether e changes the store's registration. A proxy updates the registration by calling
// Forget on its key, and an operator deletes it by retiring the key. [Manager.watchLoop] then signals m.recheckStore.
func (m *Manager) changesRegistration(e lease.Event) bool {
	updatedOrDeleted := e.Kind == lease.Forgotten || e.Kind == lease.Retired
	return updatedOrDeleted && e.Record.Key == m.config.Store.registrationKey()
}

// checkStoreLoop checks the store whenever its registration changes. If the service has moved to another store,
// it stops the manager, because a tenant's next owner would not see the uploads of this replica.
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
