package tenantdb

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

// A bucket's location does not name its server, so a copy on another server has a matching binding. The cluster
// therefore lists the addresses that are known to reach the bound store, and a process with any other must prove that
// it does too; see probe.go. The list is not in the binding's record, because rewriting that deposes every proxy.
//
// An adoption voids the list, and the first proxy begins the next. Its new manifest rules out every earlier copy.
// Imports and edits add no address, because theirs is often a tunnel that leads to another server the next time.

const (
	serversAttribute = "servers"

	// maxServers and maxServersBytes limit the list. An address that is dropped from it needs another proof.
	maxServers      = 16
	maxServersBytes = lease.MaxAttributeBytes - 256
)

// listedServer is what the cluster knows of an [objects.Server]. The rest is in the store, so that somebody who can
// write only to the cluster cannot direct signed requests to an address.
type listedServer struct {
	ID   string `json:"id"`
	Name string `json:"name"`
	// Host is set for a loopback address, which is known to reach the store only from there.
	Host string `json:"host,omitempty"`
}

func (s listedServer) String() string {
	if s.Host == "" {
		return quote.Cell(s.Name)
	}
	return quote.Cell(s.Name) + " of the host " + quote.Cell(s.Host)
}

// ownServer returns the entry for the store's address.
func (s *Store) ownServer() listedServer {
	server := s.remote.Server()
	own := listedServer{ID: server.ID(), Name: fmt.Sprintf("%.300s", server)}
	if server.IsLoopback() {
		own.Host = s.host
	}
	return own
}

// serverList is the value of serversAttribute.
type serverList struct {
	// Store and Serial are those of the binding. The list means nothing beside any other.
	Store  string `json:"store"`
	Serial uint64 `json:"serial"`
	// Servers has the oldest address first. If it is empty, nothing is known, and any address is accepted.
	Servers []listedServer `json:"servers"`
}

func (l serverList) isEmpty() bool { return len(l.Servers) == 0 }

func (l serverList) has(s listedServer) bool {
	return slices.ContainsFunc(l.Servers, func(listed listedServer) bool { return listed.ID == s.ID && listed.Host == s.Host })
}

// from returns the list without the loopback addresses of other hosts.
func (l serverList) from(host string) serverList {
	l.Servers = slices.DeleteFunc(slices.Clone(l.Servers), func(s listedServer) bool { return s.Host != "" && s.Host != host })
	return l
}

// with returns the list with s as its newest address, and without the oldest ones that no longer fit.
func (l serverList) with(s listedServer) serverList {
	l.Servers = append(slices.Clone(l.Servers), s)
	for len(l.Servers) > maxServers || len(l.encode()) > maxServersBytes {
		l.Servers = l.Servers[1:]
	}
	return l
}

func (l serverList) encode() string {
	text, _ := json.Marshal(l)
	return string(text)
}

func (l serverList) String() string {
	names := make([]string, len(l.Servers))
	for i, listed := range l.Servers {
		names[i] = listed.String()
	}
	return strings.Join(names, " or ")
}

func (s *Store) serversKey() string { return s.service + "/sqlite/servers" }

// readServers returns the list for the cluster's side of a binding. It is empty unless that has this store's location.
func (s *Store) readServers(ctx context.Context, cluster Cluster, record binding) (serverList, error) {
	empty := serverList{Store: record.Store, Serial: record.Serial}
	if s.remote == nil || record.Location != s.location() {
		return empty, nil
	}
	current, err := cluster.Get(ctx, lease.GetRequest{Key: s.serversKey()})
	if err != nil || current.Record.Epoch == 0 {
		return empty, err
	}
	var l serverList
	if json.Unmarshal([]byte(current.Record.Attributes[serversAttribute]), &l) != nil {
		l = empty
		l.Servers = []listedServer{{Name: "an unknown server"}} // somebody else has acquired the key
	}
	if l.Store != record.Store || l.Serial != record.Serial {
		return empty, nil
	}
	return l, nil
}

// descriptionName returns the object that has an [objects.Server]. Every bucket's policy allows its prefix.
func descriptionName(id string) string { return tenantsDir + "/server-" + id }

// openListed returns the store at a listed address, once that has responded with a manifest of the bound store.
func (s *Store) openListed(ctx context.Context, l serverList, listed listedServer) (*Store, error) {
	errUndescribed := errors.New("this store lacks the description of that address, as a copy may")
	if !isPlainName(listed.ID) {
		return nil, errUndescribed
	}
	text, err := s.objects.Get(ctx, descriptionName(listed.ID), objects.Range{Length: maxManifestBytes})
	if errors.Is(err, objects.ErrNotFound) { // stores have descriptions under either name
		text, err = s.objects.Get(ctx, "servers/"+listed.ID, objects.Range{Length: maxManifestBytes})
		if !errors.Is(err, objects.ErrUnavailable) && err != nil { // a bucket's policy may deny that prefix
			return nil, errUndescribed
		}
	}
	if err != nil {
		return nil, err
	}
	var server objects.Server
	if json.Unmarshal(text, &server) != nil || server.ID() != listed.ID {
		return nil, errUndescribed
	}
	other := NewStore(s.remote.Through(server), s.service)
	b, err := other.readManifest(objects.WithRetryLimit(ctx, formerStoreTimeout))
	if err == nil && b.Store != l.Store { // as at a loopback address of another host
		err = errors.New("it leads to an unrelated store from here")
	}
	return other, err
}

// isPlainName reports whether text from the cluster can be part of an object's name.
func isPlainName(text string) bool {
	const allowed = "0123456789abcdefABCDEFGHIJKLMNOPQRSTUVWXYZ"
	return text != "" && len(text) <= 64 && strings.Trim(text, allowed) == ""
}

// needsProof reports whether the store's address may be that of another server than the listed ones.
func (s *Store) needsProof(l serverList) bool { return !l.isEmpty() && !l.has(s.ownServer()) }

// checkServer returns the list, unless the store may be on another server than the bound one.
func (s *Store) checkServer(ctx context.Context, cluster Cluster, record binding) (serverList, error) {
	l, err := s.readServers(ctx, cluster, record)
	if err != nil || !s.needsProof(l) {
		return l, err
	}

	own := s.ownServer()
	remedy := fmt.Sprintf(`run "%s" against the same cluster, with this AWS_ENDPOINT_URL`, s.adoptCommand())
	switch err := s.proveSameServer(ctx, cluster, l); {
	case errors.Is(err, errOtherServer):
		return l, bindingError(fmt.Sprintf("cannot use the store %s: the cluster is bound to the one at %v, and %v has "+
			"a copy. Check AWS_ENDPOINT_URL. Only if the change is intended, %s", s.location(), l, own, remedy))
	case errors.Is(err, errNoVerdict):
		kind := ErrWrongStore
		if isTemporary(err) {
			kind = ErrUnprovenServer
		}
		return l, unprovenError{kind: kind, text: fmt.Sprintf("cannot use the store %s without proof that %v is the "+
			"same server as %v: %v. Check AWS_ENDPOINT_URL, or start a proxy with a listed address. "+
			"If the server or its address has changed, %s", s.location(), own, l, err, remedy)}
	default:
		return l, err
	}
}

type unprovenError struct {
	kind error
	text string
}

func (e unprovenError) Error() string { return e.text }
func (e unprovenError) Unwrap() error { return e.kind }

// Join is [Store.Bind] for a proxy. It also lists the store's address, unchecked if it is the first. After
// [ErrUnlistedServer], the store is bound nevertheless.
func (s *Store) Join(ctx context.Context, cluster Cluster, clock lease.Clock) error {
	for {
		err := s.Bind(ctx, cluster, clock)
		if err != nil || s.remote == nil || s.bound.servers.has(s.ownServer()) {
			return err
		}
		if err := s.addServer(ctx, cluster, s.bound.servers); err != nil {
			return fmt.Errorf("%w in %s: %w", ErrUnlistedServer, s.serversKey(), err)
		}
	}
}

// addServer lists the store's address, which has passed a check against a list, unless that check is out of date.
func (s *Store) addServer(ctx context.Context, cluster Cluster, checked serverList) error {
	own := s.ownServer()
	description, _ := json.Marshal(s.remote.Server())
	// Without the description, as in a full store, only a running proxy can vouch for another address.
	_ = s.putBytes(ctx, descriptionName(own.ID), append(description, '\n'))
	return s.withLock(ctx, cluster, func(ctx context.Context, _ *holder.Lease) error {
		p, err := readClusterSide(ctx, cluster, s.service)
		if err != nil || p.record.Serial != checked.Serial {
			return err
		}
		l, err := s.readServers(ctx, cluster, p.record)
		isNoLongerFirst := checked.isEmpty() && !l.isEmpty()
		if err != nil || isNoLongerFirst || l.has(own) {
			return err
		}
		return s.writeServers(ctx, cluster, l.with(own))
	})
}

// writeServers needs the lock.
func (s *Store) writeServers(ctx context.Context, cluster Cluster, l serverList) error {
	return s.writePermanent(ctx, cluster, s.serversKey(), map[string]string{serversAttribute: l.encode()})
}
