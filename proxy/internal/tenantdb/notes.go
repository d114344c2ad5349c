package tenantdb

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// A "note" is an empty object that says when to start a tenant that has no owner. Two rules ensure that a stored alarm
// always has a note that is early enough:
//
//  1. Before an epoch's first upload that may change the alarms, its owner stores a note for the time 0.
//  2. After its last upload, it stores a note with the real time, renews its lease, and only then deletes the others.
//
// So no crash separates a commit from its alarm, and further changes cost no request. A note's name has its epoch, and is
// never used again, so a deletion that arrives late does no harm.

// WakerKey returns the key whose holder reads the notes of a service.
func WakerKey(service string) string { return service + "/sqlite/waker" }

// Note says when to start a tenant.
type Note struct {
	// At is zero if only the tenant's database knows, which must then be started now.
	At time.Time

	name  string
	epoch catalog.Epoch
}

// knownTime is like At, but also zero for an alarm whose time cannot be read.
func (n Note) knownTime() time.Time {
	if n.At.UnixMilli() == local.UnreadableTime {
		return time.Time{}
	}
	return n.At
}

func (t tenant) noteName(epoch catalog.Epoch, at time.Time) string {
	var milliseconds int64
	if !at.IsZero() {
		milliseconds = max(1, at.UnixMilli())
	}
	return fmt.Sprintf("%s/%v-at-%d", t.dirIn(alarmsDir), epoch, milliseconds)
}

// parseNote is the inverse of [tenant.noteName]. It also takes the temporary file for a note, which is as good as one.
func (t tenant) parseNote(name string) (n Note, ok bool) {
	epoch, at, _ := strings.Cut(path.Base(objects.FinalName(name)), "-at-")
	n.name = name
	n.epoch, _ = catalog.ParseEpoch(epoch)
	if milliseconds, _ := strconv.ParseInt(at, 10, 64); milliseconds > 0 {
		n.At = time.UnixMilli(milliseconds)
	}
	return n, objects.FinalName(name) == t.noteName(n.epoch, n.At)
}

// notes are those of one tenant.
type notes []Note

func (all *notes) add(t tenant, o objects.Object) {
	if n, ok := t.parseNote(o.Name); ok {
		*all = append(*all, n)
	}
}

// split separates the notes that are erased by a floor from the others.
func (all notes) split(floor catalog.Epoch) (erased []string, rest notes) {
	for _, n := range all {
		if n.epoch.After(floor) {
			rest = append(rest, n)
		} else {
			erased = append(erased, n.name)
		}
	}
	return erased, rest
}

func (all notes) first() (first Note, found bool) {
	if len(all) == 0 {
		return Note{}, false
	}
	return slices.MinFunc(all, func(a, b Note) int { return a.At.Compare(b.At) }), true
}

func (t tenant) listNotes(ctx context.Context) (all notes, err error) {
	err = t.store.objects.List(ctx, t.dirIn(alarmsDir), func(o objects.Object) { all.add(t, o) })
	return all, err
}

// listNotes visits each tenant that has any.
func (s *Store) listNotes(ctx context.Context, visit func(tenant, notes)) error {
	err := listByTenant(ctx, s, alarmsDir, func(t tenant, all *notes, o objects.Object) { all.add(t, o) }, visit)
	if err != nil {
		return fmt.Errorf("list %s/, which the bucket's policy must allow: %w", alarmsDir, err)
	}
	return nil
}

func (t tenant) putNote(ctx context.Context, held *holder.Lease, at time.Time) error {
	if err := t.store.putBytes(ctx, t.noteName(t.store.epoch(held.Epoch()), at), nil); err != nil {
		return err
	}
	return t.store.confirmManifest(ctx)
}

// settleNotes is rule 2. at is zero if the tenant needs no start. The owner of held must have marked its version, or
// found no object, so that no earlier owner's upload can still add an alarm.
func (t tenant) settleNotes(ctx context.Context, held *holder.Lease, at time.Time) error {
	all, err := t.listNotes(ctx)
	if err != nil {
		return err
	}
	_, valid := all.split(t.store.epoch(held.ForgottenAtEpoch()))
	kept := ""
	switch own := t.noteName(t.store.epoch(held.Epoch()), at); {
	case at.IsZero():
	case len(all) == 1 && len(valid) == 1 && all[0].name == t.noteName(all[0].epoch, at):
		return nil
	case slices.ContainsFunc(all, func(n Note) bool { return n.name == own }):
		kept = own
	default:
		if err := t.putNote(ctx, held, at); err != nil {
			return err
		}
	}
	var others []string
	for _, n := range all {
		if n.name != kept {
			others = append(others, n.name)
		}
	}
	if others == nil {
		return nil
	}
	if err := held.Renew(ctx); err != nil { // so none of them is a later owner's
		return err
	}
	if err := t.store.confirmManifest(ctx); err != nil { // or that of a cluster that has adopted the store
		return err
	}
	return t.store.objects.Delete(ctx, others)
}

// firstStart returns when a tenant with those alarms must start, or zero if it need not.
func firstStart(a Alarms) time.Time {
	if len(a.Times) == 0 {
		return time.Time{}
	}
	return time.UnixMilli(a.Times[0])
}

// withNote runs the only upload of an import or a command, which leads to those alarms.
func (t tenant) withNote(ctx context.Context, held *holder.Lease, a Alarms, upload func() error) error {
	at := firstStart(a)
	if !at.IsZero() {
		if err := t.putNote(ctx, held, at); err != nil {
			return err
		}
	}
	if err := upload(); err != nil {
		return err
	}
	if a.Exists {
		_ = t.settleNotes(ctx, held, at) // another note only starts the tenant once too often
	}
	return nil
}

// ensureNote is for a command that has changed nothing. It adds a note that the store lacks.
func (t tenant) ensureNote(ctx context.Context, held *holder.Lease, a Alarms) error {
	at := firstStart(a)
	if at.IsZero() {
		return nil
	}
	all, err := t.listNotes(ctx)
	_, valid := all.split(t.store.epoch(held.ForgottenAtEpoch()))
	if first, found := valid.first(); err != nil || (found && !first.At.After(at)) {
		return err
	}
	return t.putNote(ctx, held, at)
}

// incompleteDir has an empty object for each adoption whose tenants have not been noted since. The store may be a copy,
// which can lack notes. A service without alarms thus gets one object, and not one for each tenant.
const incompleteDir = alarmsDir + "/incomplete"

func (s *Store) distrustNotes(ctx context.Context) error {
	err := s.putBytes(ctx, incompleteDir+"/"+rand.Text(), nil)
	if objects.IsDenied(err) { // no alarm is stored under such a policy
		return nil
	}
	return err
}

// RepairNotes has each tenant start once, unless that has been done since the store's last adoption.
func (m *Manager) RepairNotes(ctx context.Context) error {
	s, ctx := m.config.Store, m.withRetryLimit(ctx)
	var adoptions, names []string
	err := s.objects.List(ctx, incompleteDir, func(o objects.Object) { adoptions = append(adoptions, o.Name) })
	if err != nil || adoptions == nil {
		return err
	}
	puts, putting := errgroup.WithContext(ctx)
	puts.SetLimit(maxHeaderReads)
	err = s.listTenants(ctx, Floors{}, func(t tenant, l listing) { names = append(names, t.noteName(l.Epoch(), time.Time{})) })
	for _, name := range names {
		puts.Go(func() error { return s.putBytes(putting, name, nil) })
	}
	if err := cmp.Or(puts.Wait(), err); err != nil {
		return err
	}
	return s.objects.Delete(ctx, adoptions)
}

// ScanNotes visits the first note of each tenant, by its key of the form SERVICE/KEY. It sends one request per 1,000.
func (m *Manager) ScanNotes(ctx context.Context, visit func(key string, first Note)) error {
	return m.config.Store.listNotes(m.withRetryLimit(ctx), func(t tenant, all notes) {
		erased, valid := all.split(m.floor(t.key))
		if erased != nil { // one has arrived late, or a release without alarms has erased the tenant
			m.forgotten.requeue(t.key)
		}
		if first, found := valid.first(); found {
			visit(t.key, Note{At: first.knownTime()})
		}
	})
}

// FirstNote returns the first note of a tenant that is not erased, if it has one.
func (m *Manager) FirstNote(ctx context.Context, r lease.Record) (first Note, found bool, err error) {
	all, err := m.config.Store.tenant(r.Key).listNotes(m.withRetryLimit(ctx))
	_, valid := all.split(m.config.Store.epoch(r.ForgottenAtEpoch))
	first, found = valid.first()
	return first, found, err
}
