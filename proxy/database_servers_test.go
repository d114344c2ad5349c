//go:build unix

package proxy_test

import (
	"context"
	"errors"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

// isolatedBucket is a store at an address, on a network from which no other address responds.
type isolatedBucket struct {
	*faultyStore
	address string
}

func (b isolatedBucket) Server() objects.Server { return objects.Server{URL: "http://" + b.address} }

func (b isolatedBucket) Through(objects.Server) objects.Store {
	unreachable := &faultyStore{memoryStore: b.memoryStore}
	unreachable.inject("", reject)
	return unreachable
}

// launchAt starts a replica for which an address leads to store. It does not wait.
func (s *notesService) launchAt(address string, store *faultyStore) *notesReplica {
	r := &notesReplica{service: s, objects: store}
	s.application = &notesApp{service: s, replica: r}
	s.databaseStore = isolatedBucket{store, address}
	r.replica = s.service.launch(1, leasetest.NewFaulty(s.memory))
	s.replicas = append(s.replicas, r)
	return r
}

func (s *notesService) startAt(address string) *notesReplica {
	r := s.launchAt(address, &faultyStore{memoryStore: s.objects})
	s.await(r.name+" is ready", r.ready)
	return r
}

func (m *memoryStore) clone() *memoryStore {
	m.mu.Lock()
	defer m.mu.Unlock()
	return &memoryStore{objects: maps.Clone(m.objects)}
}

func TestReplicaOnACopyOfTheBucketExitsAndOneOnAnAliasServes(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		first := s.startAt("old")
		first.write("a")
		copied := s.objects.clone()
		first.write("b")

		onCopy := s.launchAt("new", &faultyStore{memoryStore: copied})
		ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
		defer cancel()
		require.True(s, wakeup.Await(ctx, onCopy.exited), "the replica on the copy runs")
		require.ErrorIs(s, onCopy.err, tenantdb.ErrWrongStore)
		require.ErrorContains(s, onCopy.err, "leasenode database adopt")

		onAlias := s.startAt("alias")
		require.NoError(s, first.stop())
		onAlias.write("c")
		require.NotContains(s, first.log.String()+onAlias.log.String(), "store")
	})
}

func TestReplicaWaitsUntilItsAddressCanBeProven(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		require.NoError(s, s.startAt("old").stop())
		r := s.launchAt("alias", &faultyStore{memoryStore: s.objects})
		s.await("it names the step", func() bool { return strings.Contains(r.log.String(), "leasenode database adopt") })
		require.False(s, r.ready())
		s.startAt("old")
		s.await("it is ready", r.ready)
		r.write("a")
	})
}

func TestReplicaThatMayNotRecordItsAddressWarnsAndServes(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		store := &faultyStore{memoryStore: s.objects}
		store.inject("put servers/", func(context.Context, storeCall) error { return objects.Permanent(errors.New("denied")) })
		r := s.launchAt("old", store)
		s.await("it is ready", r.ready)
		r.write("a")
		require.Contains(s, r.log.String(), "starting without a record of the store's address")
	})
}
