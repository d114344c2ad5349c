package core_test

import (
	"time"

	"github.com/leasenode/leasenode/lease"
)

const (
	ttl    = 10 * time.Second
	margin = 2 * time.Second
	owner  = "holder"
)

// cluster is a minimal model of the lease store. The tests run the core, the holder's state machine, against it. It
// follows docs/spec/session.pml, and shares the holder's clock. Epochs are unique across keys, so an epoch identifies
// a grant.
type cluster struct {
	scale
	now      time.Duration
	grants   []*grant   // by epoch, from base+1
	sessions []*session // by ID, from base+1
}

// scale has the magnitudes of a test, on which safety must not depend.
type scale struct {
	ttl, margin time.Duration
	base        uint64 // epochs and session IDs begin above it
	pageSize    uint64 // how many detached keys a response lists
}

func (c *cluster) grantOf(epoch uint64) *grant { return c.grants[epoch-c.base-1] }

func (c *cluster) sessionOf(id lease.SessionID) *session { return c.sessions[uint64(id)-c.base-1] }

// grant is one lease as the cluster sees it.
type grant struct {
	key      string
	epoch    uint64
	ownUntil time.Duration // when it expires unless its session extends it
	session  *session      // nil unless it is attached
	ended    bool          // evicted or released, so it can no longer be renewed
	// grace is the expiry that the grant had before another client released it. The holder cannot foresee such a
	// release, so the tests let it rely on the lease until then.
	grace time.Duration
}

// session extends the grants that are attached to it. A grant that leaves the session is "detached". The holder must
// learn of that, so each renewal of the session reports the detached keys until the holder acknowledges them.
type session struct {
	id           lease.SessionID
	until        time.Duration
	detached     []string // all keys that were ever detached, in order
	acknowledged uint64   // how many of those keys a client has acknowledged
}

// end returns when g expires.
func (g *grant) end() time.Duration {
	if g.session != nil {
		return max(g.ownUntil, g.session.until)
	}
	return g.ownUntil
}

// detach takes g out of its session, if any. It keeps the time that the session has given it.
func (g *grant) detach() {
	if s := g.session; s != nil {
		g.ownUntil = g.end()
		g.session = nil
		s.detached = append(s.detached, g.key)
	}
}

func (c *cluster) live(g *grant) bool { return !g.ended && g.end() > c.now }

func (c *cluster) result(g *grant) lease.Result {
	r := lease.Result{
		Record:    lease.Record{Key: g.key, Owner: owner, Epoch: g.epoch, Evicted: g.ended},
		Remaining: max(0, g.end()-c.now),
	}
	if g.session != nil {
		r.Record.Session = g.session.id
	}
	return r
}

// acquire returns nil if key is held.
func (c *cluster) acquire(key string, remaining time.Duration) *grant {
	for _, g := range c.grants {
		if g.key == key && g.end() > c.now {
			return nil
		}
	}
	g := &grant{key: key, epoch: c.base + uint64(len(c.grants)+1), ownUntil: c.now + remaining}
	c.grants = append(c.grants, g)
	return g
}

// renew extends a grant. If req names another session that has not expired, the grant moves to that session.
func (c *cluster) renew(req lease.RenewRequest) lease.Outcome {
	g := c.grantOf(req.Epoch)
	if r := c.result(g); !c.live(g) {
		return lease.Outcome{Err: &lease.LostError{Record: r.Record, Remaining: r.Remaining}}
	}
	g.ownUntil = max(g.ownUntil, c.now+req.TTL)
	if req.Session != 0 {
		if s := c.sessionOf(req.Session); s != g.session && s.until > c.now {
			g.detach()
			g.session = s
		}
	}
	return lease.Outcome{Result: c.result(g)}
}

// release ends g, but leaves its key taken for up to keep. With a keep of a TTL, it acts like an eviction.
func (c *cluster) release(g *grant, keep time.Duration) {
	g.detach()
	g.ownUntil = min(g.ownUntil, c.now+keep)
	g.ended = true
}

func (c *cluster) open(ttl time.Duration) lease.SessionResult {
	s := &session{id: lease.SessionID(c.base + uint64(len(c.sessions)+1)), until: c.now + ttl}
	c.sessions = append(c.sessions, s)
	return lease.SessionResult{Session: lease.Session{ID: s.id}, Remaining: ttl}
}

// renewSession applies the releases in req, and extends the session by ttl. Its response lists one page of the detached
// keys. For example, if a page has one key, a, b and c are detached, and req acknowledges 1, the response has
// Detachments 3, Acknowledged 1, and the key b.
func (c *cluster) renewSession(req lease.RenewSessionRequest, ttl time.Duration) (lease.SessionResult, error) {
	for _, r := range req.Releases {
		c.release(c.grantOf(r.Epoch), r.Keep)
	}
	s := c.sessionOf(req.Session)
	if s.until <= c.now {
		return lease.SessionResult{}, &lease.SessionLostError{Session: s.id}
	}
	total := uint64(len(s.detached))
	s.until = max(s.until, c.now+ttl)
	s.acknowledged = min(max(s.acknowledged, req.Acknowledged), total)
	pageEnd := min(s.acknowledged+c.pageSize, total)
	return lease.SessionResult{
		Session:      lease.Session{ID: s.id},
		Remaining:    ttl,
		Detachments:  total,
		Acknowledged: s.acknowledged,
		Detached:     s.detached[s.acknowledged:pageEnd],
	}, nil
}
