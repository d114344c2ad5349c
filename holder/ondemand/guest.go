package ondemand

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/internal/group"
	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// A replica accepts a claim for which it has made no offer, and responds only if it declines. So a guest follows each
// message with a claim of no key, which is always declined. If that "echo" is the only response, the message was accepted.
// A replica that declines is alive, and will accept later, as when the key has started.

const (
	// AnswerTimeout is how long a [Guest] waits for a replica that is silent.
	AnswerTimeout = 10 * time.Second
	// repeatInterval is the time between two messages of a guest. It is below offerTimeout.
	repeatInterval = 500 * time.Millisecond
	// stayTimeout is how long a move that has failed waits to learn whether the owner has kept the key.
	stayTimeout = time.Second
	// guestPollInterval is how often a guest looks at its responses.
	guestPollInterval = 10 * time.Millisecond
	echoKey           = ""
)

var (
	// ErrNoReplica means that an owner is not among the replicas of the service.
	ErrNoReplica = errors.New("it is not a replica of the service")
	// ErrNoAnswer means that a replica has been silent for [AnswerTimeout], or has declined to take a key.
	ErrNoAnswer = errors.New("it has not accepted the request")
)

// Guest lets an operator's command ask the replicas of a service for ordinary moves. It takes part in their messages, but
// runs no key. It needs a replica's permissions. It is not safe for concurrent use.
type Guest struct {
	store   Store
	service string
	owner   string
	group   *group.Group
	join    func() // is idempotent
	leave   context.CancelFunc
	running sync.WaitGroup

	mu       sync.Mutex
	received map[group.Message]int // how often, by peer, kind and key
}

// Join returns a guest of a service, which becomes a member under an owner's name when it first has something to say. The
// caller must call Leave.
func Join(store Store, service, owner string) *Guest {
	g := &Guest{store: store, service: service, owner: owner, received: map[group.Message]int{}}
	g.SetTTL(holder.DefaultTTL)
	ctx, cancel := context.WithCancel(context.Background())
	g.leave = cancel
	g.join = sync.OnceFunc(func() { g.running.Go(func() { g.group.Run(ctx) }) })
	return g
}

// SetTTL sets that of the guest's membership, for a cluster that does not allow [holder.DefaultTTL]. Call it before any
// other method. If the cluster rejects ttl, so do the requests.
func (g *Guest) SetTTL(ttl time.Duration) {
	g.group = group.New(group.Config{
		Store:   g.store,
		Prefix:  memberPrefixOf(g.service),
		Owner:   g.owner,
		TTL:     ttl,
		Guest:   true,
		Report:  func() group.Report { return group.Report{Guest: true} },
		Receive: g.receive,
		Log:     logqueue.New(slog.New(slog.DiscardHandler)),
	})
}

// Leave ends the membership, which takes up to a second. It is idempotent.
func (g *Guest) Leave() {
	g.leave()
	g.running.Wait()
}

func (g *Guest) receive(m group.Message) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.received[group.Message{Peer: m.Peer, Kind: m.Kind, Key: m.Key}]++
}

func (g *Guest) count(peer, kind, key string) int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.received[group.Message{Peer: peer, Kind: kind, Key: key}]
}

// Request asks owner to let the callers of key finish, to stop it, and to release it to the first in its wait queue. End
// ctx when that has happened: until then, Request repeats itself. A key that has not stopped when it returns keeps serving.
// It waits for as long as the owner responds, for example through a slow start of the key.
//
// The error is the cause of ctx, [ErrNoReplica], [ErrNoAnswer], [lease.ErrUnavailable], or the store's rejection of the membership.
func (g *Guest) Request(ctx context.Context, key, owner string) error {
	claim := g.converse(owner, kindClaim, key)
	defer claim.end()
	for wakeup.Sleep(ctx, guestPollInterval) {
		if _, err := claim.step(); err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

// HandBack has the replica with the highest priority wait for key, which the caller is about to release. It does nothing
// if all priorities are equal, and takes at most half a second.
func (g *Guest) HandBack(key string) {
	replicas := peers{}.updated(g.group.Members(), "")
	for _, p := range replicas {
		p.reachable = true
	}
	to := replicas.favorite(0, ModeNormal)
	if to == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), invitationTimeout)
	defer cancel()
	_ = g.offer(ctx, group.Message{Peer: to.Name, Kind: kindOffer, Key: key, Urgent: true}) // otherwise any replica takes it
}

// offer returns when the peer has claimed the key.
func (g *Guest) offer(ctx context.Context, m group.Message) error {
	count := func(kind string) int { return g.count(m.Peer, kind, m.Key) }
	claims, ends, notices, heardAt := count(kindClaim), count(kindEnd), count(kindPreparing), time.Now()
	g.group.Send(m)
	for count(kindClaim) == claims {
		if count(kindPreparing) > notices {
			notices, heardAt = count(kindPreparing), time.Now()
		}
		if count(kindEnd) > ends || time.Since(heardAt) >= AnswerTimeout {
			return ErrNoAnswer
		}
		if !wakeup.Sleep(ctx, guestPollInterval) {
			return context.Cause(ctx)
		}
	}
	return nil
}

// conversation repeats one message to one replica.
type conversation struct {
	guest            *Guest
	owner, kind, key string

	peer             string // the replica's name, once it is known
	echoes, declines int    // as of the previous step
	sentAt           time.Time
	connectedAt      time.Time
	heardAt          time.Time // of the latest echo, or when the conversation began
	listedAt         time.Time // when the replica was last among the members, or those were not known
}

func (g *Guest) converse(owner, kind, key string) *conversation {
	g.join()
	now := time.Now()
	return &conversation{guest: g, owner: owner, kind: kind, key: key, connectedAt: now, heardAt: now, listedAt: now}
}

// step sends the message if that is due, and reports whether the replica has accepted it since the previous step.
func (c *conversation) step() (accepted bool, err error) {
	g, now := c.guest, time.Now()
	if err := g.group.Contact().Rejection(); err != nil {
		return false, fmt.Errorf("join the replicas: %w", err)
	}
	outage := g.group.Contact().Err(now)
	if outage == nil {
		c.connectedAt = now
	} else if now.Sub(c.connectedAt) >= AnswerTimeout {
		return false, fmt.Errorf("%w: %v", lease.ErrUnavailable, outage)
	}
	isListed := c.findPeer()
	if isListed || !g.group.Synced() || outage != nil {
		c.listedAt = now
	}
	if now.Sub(c.listedAt) > group.RepublishGrace {
		return false, ErrNoReplica
	}

	// Read the echoes first, because a decline arrives before its echo.
	if echoes := g.count(c.peer, kindEnd, echoKey); echoes > c.echoes {
		declines := g.count(c.peer, kindEnd, c.key)
		accepted = declines == c.declines
		c.echoes, c.declines, c.heardAt = echoes, declines, now
	}
	if outage != nil { // that is not the replica's silence
		c.heardAt = now
	}
	if now.Sub(c.heardAt) >= AnswerTimeout {
		return false, ErrNoAnswer
	}
	if c.peer != "" && now.Sub(c.sentAt) >= repeatInterval {
		c.sentAt = now
		g.group.Send(group.Message{Peer: c.peer, Kind: c.kind, Key: c.key})
		g.group.Send(group.Message{Peer: c.peer, Kind: kindClaim, Key: echoKey})
	}
	return accepted, nil
}

// findPeer reports whether the replica is a member.
func (c *conversation) findPeer() bool {
	g := c.guest
	members := g.group.Members()
	i := slices.IndexFunc(members, func(m group.Member) bool { return m.Owner == c.owner && !m.Guest })
	if i >= 0 && members[i].Name != c.peer {
		c.peer = members[i].Name
		c.echoes, c.declines = g.count(c.peer, kindEnd, echoKey), g.count(c.peer, kindEnd, c.key)
	}
	return i >= 0
}

// end cancels what the message has begun.
func (c *conversation) end() {
	if c.peer != "" {
		c.guest.group.Send(group.Message{Peer: c.peer, Kind: kindEnd, Key: c.key})
	}
}
