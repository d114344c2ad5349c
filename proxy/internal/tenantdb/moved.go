package tenantdb

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

// An export asks no cluster, so only the store itself can say that another has replaced it.

// movedName is the object that an adoption leaves in the store that it replaces.
const movedName = "moved.json"

// moved is the content of movedName.
type moved struct {
	// Binding is that of the replaced store. The object means nothing beside any other, as after the adoption of that
	// store or a copy of it.
	Binding binding `json:"binding"`
	To      string  `json:"to"`
	// Server is set if To is the same location on another server.
	Server string    `json:"server,omitempty"`
	At     time.Time `json:"at"`
}

// markReplaced records in the former store that s replaces it.
func (s *Store) markReplaced(ctx context.Context, a Adoption) error {
	former, err := s.openFormer(ctx, a)
	if err != nil {
		return err
	}
	defer former.Close()
	ctx = objects.WithRetryLimit(ctx, formerStoreTimeout)
	b, err := former.readManifest(ctx)
	if errors.Is(err, ErrMissingStore) {
		return errors.New("it is missing or not mounted")
	}
	if err != nil {
		return err
	}
	if b.Cluster != a.Cluster { // as when this adoption is a rehearsal on copies
		return fmt.Errorf("it is bound to cluster %s, which may still use it", b.Cluster)
	}
	if err := objects.CheckUser(former.location()); err != nil {
		return err
	}
	b.Adopting = ""
	text, _ := json.Marshal(moved{Binding: b, To: s.location(), Server: a.Server, At: time.Now().UTC()})
	return former.putBytes(ctx, movedName, append(text, '\n'))
}

// checkNotMoved fails if req asks for a state from after the store was replaced. current is the store's binding.
func (s *Store) checkNotMoved(ctx context.Context, current binding, req ExportRequest) error {
	if !req.Version.IsZero() {
		return nil
	}
	text, err := s.objects.Get(ctx, movedName, objects.Range{Length: 2 * maxManifestBytes})
	if errors.Is(err, objects.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	var m moved
	if err := json.Unmarshal(text, &m); err != nil {
		return fmt.Errorf("%s/%s is damaged; delete it if the service still uses this store", s.location(), movedName)
	}
	current.Adopting = ""
	isEarlier := !req.At.IsZero() && !req.At.After(m.At)
	if m.Binding != current || isEarlier {
		return nil
	}

	// A version is exact, while a time depends on the proxy's clock. But a time also skips corrupt versions.
	at := m.At.Format(time.RFC3339Nano)
	last := at
	if l, err := s.tenant(req.Key).listDir(ctx, catalog.Epoch{}); err == nil && !l.Head().IsZero() {
		last = l.Head().String()
	}
	to, setting := m.To, "--sqlite"
	if m.Server != "" {
		to, setting = m.To+" on "+m.Server, "AWS_ENDPOINT_URL"
	}
	return fmt.Errorf("the service has moved from %s to %s at %s; correct %s or, "+
		"for the last version in the former store, add --at %s", s.location(), to, at, setting, last)
}
