package service

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/jepsen-like/internal/faultystore"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
)

// This file and its two companions, store_directory.go and store_s3.go, inject faults into the store: the shared
// directory or S3 bucket in which the service under test keeps its data. Each fault also disrupts one replica, the
// "victim", so that other replicas have to load its keys from the store.

// outageTime is how long a fault of the store lasts before keys move, and again afterwards. It gives the
// service time for a few retries.
const outageTime = 2 * time.Second

// DataStore is where a service stores its data: [Directory], the URL of an S3 server, or "" if the
// harness must leave it alone.
type DataStore string

// Directory means that the data is in the shared directory, which a replica's command gets as the placeholder {dir}.
const Directory DataStore = "dir"

// Validate returns an error that names the flag.
func (d DataStore) Validate() error {
	if d != "" && d != Directory && d.endpoint() == nil {
		return fmt.Errorf("--store is %q: it must be dir, or an S3 server as in http://127.0.0.1:8333", d)
	}
	return nil
}

// endpoint returns nil unless d is an S3 server.
func (d DataStore) endpoint() *url.URL {
	u, err := url.Parse(string(d))
	if err != nil || u.Scheme != "http" || u.Host == "" {
		return nil
	}
	return u
}

// Allows reports whether a fault is possible with this store.
func (d DataStore) Allows(kind nemesis.Kind) bool {
	switch kind {
	case nemesis.StoreFailing, nemesis.StoreLatePaused, nemesis.LoseStore:
		return d != ""
	case nemesis.StoreSlow, nemesis.StoreLate:
		return d.endpoint() != nil
	case nemesis.StoreUnmounted:
		return d == Directory
	default:
		return true
	}
}

// connectStore gives the replica its own path to the store, which the harness can break: a symbolic link to the
// shared directory, or a proxy to S3. It returns the value of {dir} in the replica's command.
func (r *replica) connectStore(seed uint64) (string, error) {
	shared := filepath.Join(r.Dir, "resource")
	if r.DataStore == Directory {
		r.mount = faultystore.Mount{Path: filepath.Join(r.Dir, "holders", r.name+".store"), Shared: shared}
		return r.mount.Path, r.mount.Attach()
	}
	if endpoint := r.DataStore.endpoint(); endpoint != nil {
		r.s3 = faultystore.NewProxy(endpoint, seed)
		r.env = append(r.env, "AWS_ENDPOINT_URL="+r.s3.URL())
	}
	return shared, nil
}

// failStore moves the victim's keys while the store fails.
func (s *Service) failStore(ctx context.Context, victim *replica, timeline *faultTimeline) error {
	if s.DataStore == Directory {
		return s.disturbMounts(ctx, victim, faultystore.Mount.Break)
	}
	return s.failS3(ctx, victim, timeline)
}

// lateUploadsWhilePaused tests that a former owner's writes to the store cannot overwrite its successors' data.
// Because the victim is paused, it cannot cancel those writes when its leases expire.
func (s *Service) lateUploadsWhilePaused(
	ctx context.Context,
	victim *replica,
	keys []*key,
	timeline *faultTimeline,
) error {
	// Pause the victim with writes in flight. Only the proxy in front of S3 can hold them back.
	canHoldUploads := s.DataStore != Directory
	if canHoldUploads {
		s.holdUploads(ctx, victim, keys)
	} else {
		s.burst(ctx, victim, keys) // sends many writes, of which the pause may interrupt one
	}
	signal(victim.allProcesses, suspend)

	// Its leases expire. Other replicas take over its keys, and write to them.
	wakeup.Sleep(ctx, s.leaseTTL)
	err := s.readAfterTakeover(ctx, victim, keys)

	// Let the victim's writes complete while its successors are stopped. A running successor could hide any damage, by
	// saving its own copy again.
	timeline.beginAftermath("resume-owner") // the history records the remaining steps under this name
	successors, stopErr := s.stopSuccessors(ctx, victim)
	if canHoldUploads {
		s.healS3(timeline) // delivers the uploads
	}
	signal(victim.allProcesses, resume)

	// The successors must now load whatever the store has.
	startErr := inParallel(ctx, successors, (*replica).start)
	return errors.Join(err, stopErr, startErr)
}

// recordNoEffect records that a fault has missed the service, and so tested nothing. That makes the run inconclusive.
func (s *Service) recordNoEffect(reason string) {
	detail := "a fault of the store had no effect: " + reason + "; check --store"
	s.Recorder.AddEvent(history.NodeEvent{Node: "workload", What: history.NoEffect, At: s.Now(), Detail: detail})
}
