package tenantdb

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

// Proxies "stamp" the store when they start and stop, so that an older copy cannot pass for it. For example, a proxy
// acquires the key of the store's [registration], and gets epoch 7. It stores the empty object stamps/7, and then
// records 7 in the cluster. A copy from before that has stamps only up to 6, and is rejected.

const (
	stampsDir = "stamps"
	// keptStamps is how many old stamps remain. Keeping only the latest is not enough: if another proxy adds stamp 8
	// and deletes stamp 7 while the store is being listed, the listing can miss both.
	keptStamps = 16
)

// Stamp stamps the store, so that all copies that were made before are rejected. It must follow Register.
func (s *Store) Stamp(ctx context.Context, cluster Cluster) error {
	h, err := newHolder(cluster)
	if err != nil {
		return err
	}
	defer h.Close()
	return h.Run(ctx, s.registrationKey(), func(ctx context.Context, held *holder.Lease) error {
		if !heldRegistration(held).exists() {
			return s.retiredError()
		}
		return s.stamp(ctx, held)
	})
}

func stampName(epoch uint64) string { return fmt.Sprintf("%s/%0*d", stampsDir, epochDigits, epoch) }

// stamp stores a stamp for the epoch of held, records it in the cluster, and deletes old stamps.
func (s *Store) stamp(ctx context.Context, held *holder.Lease) error {
	stamps, err := s.checkStamps(ctx, heldRegistration(held))
	if err != nil {
		return err
	}
	if err := s.putBytes(ctx, stampName(held.Epoch()), nil); err != nil {
		return err
	}
	if err := registerStamp(ctx, held); err != nil {
		return fmt.Errorf("record the store in the cluster, which needs the forget permission on %s: %w",
			s.keyPrefix(), err)
	}
	surplus := max(0, len(stamps)-keptStamps)
	return s.objects.Delete(ctx, stamps[:surplus])
}

// checkStamps returns the names of this cluster's stamps in order. It fails if the store has neither the stamp that
// the cluster has recorded last nor a later one.
func (s *Store) checkStamps(ctx context.Context, registered registration) (names []string, err error) {
	err = s.objects.List(ctx, stampsDir, func(o objects.Object) {
		epoch, err := strconv.ParseUint(strings.TrimPrefix(o.Name, stampsDir+"/"), 10, 64)
		// A cluster that is restored from a backup continues with far higher epochs. If such a cluster has stamped the
		// store too, its stamps say nothing about whether the store has this cluster's latest one.
		fromOtherCluster := epoch >= registered.epoch+catalog.ClusterGap
		if err == nil && !fromOtherCluster {
			names = append(names, o.Name)
		}
	})
	if err != nil {
		return nil, err
	}
	slices.Sort(names) // by epoch, because all have the same number of digits
	hasLatest := len(names) > 0 && names[len(names)-1] >= stampName(registered.latestStamp)
	if registered.exists() && !hasLatest {
		return nil, fmt.Errorf("%s is an outdated copy: %w", s.url, ErrWrongStore)
	}
	return names, nil
}
