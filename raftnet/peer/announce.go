package peer

import (
	"context"
	"sync"
	"time"
)

// announceLoop tells the other members the address of this node until the membership has it. A
// node without a log does not know them through raft, and would wait at its new address for ever.
func (p *Port) announceLoop() {
	for {
		members := p.membership()
		own, _ := members.Members.Member(p.cfg.Identity.ID)
		if p.cfg.PeerAddr == "" || own.Addr == p.cfg.PeerAddr {
			return
		}
		var dials sync.WaitGroup
		for _, m := range members.Members {
			if m.ID != own.ID {
				dials.Go(func() { p.announceTo(m.ID) })
			}
		}
		dials.Wait()
		select {
		case <-p.ctx.Done():
			return
		case <-time.After(joinInterval):
		}
	}
}

// announceTo exchanges handshakes with a member, by a probe that asks nothing.
func (p *Port) announceTo(name string) {
	ctx, cancel := context.WithTimeout(p.ctx, handshakeTimeout)
	defer cancel()
	if conn, err := p.DialMember(ctx, name, PurposeProbe); err == nil {
		_ = conn.Close()
	}
}
