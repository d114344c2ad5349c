// Package group lets the replicas of a service find each other and exchange messages through the
// store, for package ondemand. Start with [Group].
//
// Each member holds a lease under a prefix that all members watch. Its attributes are the member's
// [Report] and its latest messages. Attributes are fixed for an epoch, so a member publishes by
// releasing the lease and acquiring it again. A member with nothing new to say only renews its lease,
// through a session, because the store commits the renewals of sessions together.
//
// Since releases are routine, the others drop a member only if it does not acquire its lease again soon. They
// drop it immediately if the lease expires, or is acquired without a report.
//
// The member list can be stale, and messages can be late or lost. Exclusion must depend on neither.
package group

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/protocol/roster"
	"github.com/leasenode/leasenode/lease"
)

const (
	reportAttribute   = roster.ReportAttribute
	messagesAttribute = "messages"

	// maxOutbox limits the messages that wait to be published. Further ones are lost.
	maxOutbox = 10_000
	// RepublishGrace is how long a member that has released its lease has to acquire it again.
	RepublishGrace = roster.RepublishGrace
	leaveTimeout   = time.Second
	// contactInterval limits the time between two calls to the store during an outage, and always for a member with a
	// status. Members thus see an outage begin and end at about the same time.
	contactInterval = time.Second
)

// Report is what a member says about itself.
type Report = roster.Report

// Failback is a part of a [Report].
type Failback = roster.Failback

// Member is another member.
type Member struct {
	Name  string
	Owner string
	Report
	// Epoch increases whenever the member publishes.
	Epoch uint64

	releasedAt time.Time // zero while its lease is held
}

// Message is a message between two members. The user defines all fields but Peer.
type Message struct {
	// Peer names the recipient when the message is sent, and the sender when it is received.
	Peer        string `json:"to"`
	Kind        string `json:"kind"`
	Key         string `json:"key,omitempty"`
	Limit       int    `json:"limit,omitempty"`
	Provisional bool   `json:"provisional,omitempty"`
	Urgent      bool   `json:"urgent,omitempty"`
}

// Config holds the settings and the dependencies of a [Group].
type Config struct {
	Store interface {
		lease.Store
		lease.Watcher
	}
	Prefix, Owner string
	TTL           time.Duration
	// Guest hides the member from [List].
	Guest bool
	// Report returns this member's current report. Receive handles a message for this member, after the
	// sender's report is updated. Both may call the group's methods.
	Report  func() Report
	Receive func(Message)
	Log     logqueue.Logger
}

// Group is one member's view of the others. It is safe for concurrent use.
type Group struct {
	cfg Config
	// name is random, so that a restarted process need not wait for the lease of its predecessor.
	name    string
	changed chan struct{} // signaled when there is something to publish
	epoch   uint64        // of this member's lease, or 0 if it has none; only Run uses it
	session session       // only Run uses it

	mu        sync.Mutex
	members   map[string]Member // by key
	synced    bool              // members has been listed
	published Report
	outbox    []Message
	contact   Contact
}

// session keeps the membership lease alive. It is not the holder's, which has a session only while it has leases.
type session struct {
	id          lease.SessionID // 0 if there is none
	detachments uint64          // as of its latest renewal
	epoch       uint64          // of the lease that is attached to it, or 0
}

// New returns a group that has not been joined yet.
func New(cfg Config) *Group {
	name := rand.Text()
	if cfg.Guest {
		name = roster.GuestMark + name
	}
	return &Group{
		cfg:     cfg,
		name:    name[:roster.NameBytes],
		changed: make(chan struct{}, 1),
		members: map[string]Member{},
		contact: Contact{ttl: cfg.TTL},
	}
}

// Name returns this member's name.
func (g *Group) Name() string { return g.name }

// Contact returns how this member's calls to the store have fared.
func (g *Group) Contact() Contact {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.contact
}

func (g *Group) updateContact(update func(c *Contact, now time.Time)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	update(&g.contact, time.Now())
}

// Members returns the other members, in any order.
func (g *Group) Members() []Member {
	g.mu.Lock()
	defer g.mu.Unlock()
	// While this member cannot reach the store, it would not see another acquire its lease again.
	knownUntil := cmp.Or(g.contact.tryingSince, time.Now())
	maps.DeleteFunc(g.members, func(_ string, m Member) bool {
		return !m.releasedAt.IsZero() && knownUntil.Sub(m.releasedAt) > RepublishGrace
	})
	return slices.Collect(maps.Values(g.members))
}

// Synced reports whether the members have been listed, or the store has rejected that.
func (g *Group) Synced() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.synced
}

// Send publishes m together with the current report. It does not block.
func (g *Group) Send(m Message) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.outbox) < maxOutbox {
		g.outbox = append(g.outbox, m)
	}
	g.Publish()
}

// Publish publishes the current report. It does not block.
func (g *Group) Publish() { wakeup.Signal(g.changed) }

// Published returns the latest report that was sent to the store.
func (g *Group) Published() Report {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.published
}

// Run keeps the membership until ctx ends, and then takes up to a second to give it up.
func (g *Group) Run(ctx context.Context) {
	var watching sync.WaitGroup
	defer watching.Wait()
	follower := Follower{
		Prefix: g.cfg.Prefix,
		Keep:   g.isOtherMember,
		Reset:  g.resetMembers,
		Event:  g.applyEvent,
		Log:    g.cfg.Log,
	}
	watching.Go(func() { follower.Run(ctx, g.cfg.Store) })
	g.publishLoop(ctx)

	// Publish once more before leaving, because the others act on the last report for RepublishGrace.
	leaving, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaveTimeout)
	defer cancel()
	if err := g.publish(leaving); err == nil {
		_ = g.release(leaving) // it expires otherwise
	}
}

// publishLoop publishes after each change or failure, and renews the lease while nothing changes.
func (g *Group) publishLoop(ctx context.Context) {
	upToDate := false // the lease has the current report, and only needs a renewal
	failures := 0
	for ctx.Err() == nil {
		g.updateContact((*Contact).begin)
		if err := g.publishOrRenew(retry.Again(ctx, failures), upToDate); err != nil {
			g.updateContact(func(c *Contact, _ time.Time) { c.err = err })
			g.warnOfFailure(ctx, err)
			backoffAfter(err).Sleep(ctx, failures)
			failures++
			upToDate = false
			continue
		}

		failures = 0
		select {
		case <-ctx.Done():
		case <-g.changed:
			upToDate = false
		case <-time.After(g.renewInterval()):
			upToDate = true
		}
	}
}

func (g *Group) renewInterval() time.Duration {
	if g.Published().Status == "" {
		return g.cfg.TTL / 3
	}
	return min(g.cfg.TTL/3, contactInterval)
}

func (g *Group) publishOrRenew(ctx context.Context, upToDate bool) error {
	ctx, cancel := context.WithTimeout(ctx, g.cfg.TTL)
	defer cancel()
	if upToDate {
		return g.renew(ctx)
	}
	return g.publish(ctx)
}

// isOutage reports whether err is an outage, or the loss of the lease in one. A later publish repairs those.
func isOutage(err error) bool { return retry.Unserved(err) || lease.CodeOf(err) == lease.CodeLost }

func (g *Group) warnOfFailure(ctx context.Context, err error) {
	if ctx.Err() == nil && !isOutage(err) {
		g.cfg.Log.Warn("cannot hold the membership lease, so keys are not balanced; retrying",
			"prefix", g.cfg.Prefix, "error", err)
	}
}

func backoffAfter(err error) retry.Backoff {
	if isOutage(err) {
		return retry.Doubling(100*time.Millisecond, contactInterval)
	}
	return retry.Doubling(100*time.Millisecond, 10*time.Second)
}

func (g *Group) key() string { return g.cfg.Prefix + g.name }

// publish replaces the membership lease by one with the current report and the next messages.
func (g *Group) publish(ctx context.Context) error {
	if err := g.release(ctx); err != nil {
		return err
	}

	attributes := g.takeAttributes()
	req := lease.AcquireRequest{
		Key:        g.key(),
		Owner:      g.cfg.Owner,
		TTL:        g.cfg.TTL,
		RequestID:  rand.Text(),
		Attributes: attributes,
	}
	result, err := g.cfg.Store.Acquire(ctx, req)
	if held, ok := errors.AsType[*lease.HeldError](err); ok && held.Record.Owner == g.cfg.Owner {
		// An earlier acquire with an unknown outcome was granted, with older attributes.
		g.epoch = held.Record.Epoch
		if err := g.release(ctx); err != nil {
			return err
		}
		result, err = g.cfg.Store.Acquire(ctx, req)
	}
	g.epoch = result.Record.Epoch // 0 after an error
	if err == nil {
		g.noteExtension(result.Now)
	}
	return err
}

func (g *Group) noteExtension(storeTime lease.Instant) {
	g.updateContact(func(c *Contact, now time.Time) { c.succeed(now, storeTime) })
}

// renew extends the membership lease. It renews the lease itself unless the session is known to have extended it, and
// that attaches it for the next time.
func (g *Group) renew(ctx context.Context) error {
	result, err := g.renewSession(ctx)
	switch {
	case retry.Unserved(err):
		return err
	case err != nil: // the session is lost, or the store allows no more
		g.session = session{}
	case g.session.epoch == g.epoch:
		g.noteExtension(result.Now)
		return nil
	}

	request := lease.RenewRequest{Key: g.key(), Owner: g.cfg.Owner, Epoch: g.epoch, TTL: g.cfg.TTL, Session: g.session.id}
	renewed, err := g.cfg.Store.Renew(ctx, request)
	if err != nil {
		return err
	}
	if g.session.id != 0 && renewed.Record.Session == g.session.id {
		g.session.epoch = g.epoch
	}
	g.noteExtension(renewed.Now)
	return nil
}

// renewSession renews the session, or opens one.
func (g *Group) renewSession(ctx context.Context) (result lease.SessionResult, err error) {
	s := &g.session
	if s.id == 0 {
		result, err = g.cfg.Store.OpenSession(ctx, lease.OpenSessionRequest{Owner: g.cfg.Owner, TTL: g.cfg.TTL})
		s.id = result.Session.ID
		return result, err
	}
	request := lease.RenewSessionRequest{Session: s.id, Owner: g.cfg.Owner, Acknowledged: s.detachments}
	result, err = g.cfg.Store.RenewSession(ctx, request)
	if err == nil && result.Detachments != s.detachments { // it has no other lease
		*s = session{id: s.id, detachments: result.Detachments}
	}
	return result, err
}

// release releases the membership lease, if there is one. A lease that is already lost counts as released.
func (g *Group) release(ctx context.Context) error {
	if g.epoch == 0 {
		return nil
	}
	_, err := g.cfg.Store.Release(ctx, lease.ReleaseRequest{Key: g.key(), Owner: g.cfg.Owner, Epoch: g.epoch})
	if err != nil && lease.CodeOf(err) != lease.CodeLost {
		return err
	}
	g.epoch = 0
	return nil
}

// takeAttributes returns the report, and as many messages from the outbox as fit.
func (g *Group) takeAttributes() map[string]string {
	current := g.cfg.Report()
	report, _ := json.Marshal(current) // strings and numbers cannot fail
	g.mu.Lock()
	defer g.mu.Unlock()
	g.published = current

	// The size limit covers the names and values of all attributes. The messages get what is left.
	capacity := lease.MaxAttributeBytes - len(reportAttribute+messagesAttribute) - len(report)
	messages := g.takeMessagesLocked(capacity)

	return map[string]string{reportAttribute: string(report), messagesAttribute: string(messages)}
}

// takeMessagesLocked removes up to capacity bytes of messages from the outbox, and returns them as a
// sequence of JSON objects.
func (g *Group) takeMessagesLocked(capacity int) (messages []byte) {
	for len(g.outbox) > 0 {
		m, _ := json.Marshal(g.outbox[0])
		switch {
		case len(m) > capacity: // it will never fit, so it is dropped
		case len(messages)+len(m) > capacity:
			g.Publish() // again, for the rest
			return messages
		default:
			messages = append(messages, m...)
		}
		g.outbox = g.outbox[1:]
	}
	return messages
}

// isOtherMember reports whether key is another member's. All names have the same length, which excludes the
// members of a group whose prefix extends this one's.
func (g *Group) isOtherMember(key string) bool { return len(key) == len(g.key()) && key != g.key() }

// resetMembers replaces the member list, given the membership leases that are held.
func (g *Group) resetMembers(held map[string]lease.Record) {
	g.mu.Lock()
	defer g.mu.Unlock()
	clear(g.members)
	g.synced = true
	for _, r := range held {
		g.addLocked(r)
	}
}

// addLocked adds or updates the member that holds the lease r. If r has no valid report, it removes the member.
func (g *Group) addLocked(r lease.Record) {
	if m, ok := memberOf(r, g.cfg.Prefix); ok {
		g.members[r.Key] = m
	} else {
		delete(g.members, r.Key)
	}
}

func memberOf(r lease.Record, prefix string) (Member, bool) {
	m, ok := roster.MemberOf(r, prefix)
	return Member{Name: m.Name, Owner: m.Owner, Report: m.Report, Epoch: r.Epoch}, ok
}

// applyEvent updates the member list for a change of another member's lease.
func (g *Group) applyEvent(e lease.Event) {
	g.mu.Lock()
	m, known := g.members[e.Record.Key]
	switch {
	case e.Kind == lease.Acquired:
		g.addLocked(e.Record)
	case e.Kind == lease.Released && known:
		m.releasedAt = time.Now()
		g.members[e.Record.Key] = m
	default: // for example, the lease has expired or was evicted
		delete(g.members, e.Record.Key)
	}
	g.mu.Unlock()
	if e.Kind == lease.Acquired {
		g.deliver(e.Record)
	}
}

// deliver passes on the messages in r that are addressed to this member.
func (g *Group) deliver(r lease.Record) {
	messages := json.NewDecoder(strings.NewReader(r.Attributes[messagesAttribute]))
	for {
		var m Message
		if err := messages.Decode(&m); err != nil {
			return
		}
		if m.Peer == g.name {
			m.Peer = r.Key[len(g.cfg.Prefix):]
			g.cfg.Receive(m)
		}
	}
}
