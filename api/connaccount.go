package api

import (
	"net"
	"sync"
	"sync/atomic"

	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/internal/base/connlimit"
	"github.com/leasenode/leasenode/internal/base/flow"
)

// connAccount makes a connection count toward the limits of the client that uses it. The connection belongs to the
// first identity, or authenticated name, that appears on it. With a token, or over HTTP, that is known only at the
// first call.
type connAccount struct {
	raw     net.Conn
	metered *sendbudget.Conn // raw, wrapped so that its unsent messages count against the client's budget
	once    sync.Once
	// clientStreams is the number of open streams on which the client sends, which [maxClientStreams] limits.
	clientStreams atomic.Int32
}

// chargeTo assigns the connection to the client of that name, and closes it if that client has too many connections.
// Only the first identity has an effect. The name of an unauthenticated client, which is its address, has none.
func (a *connAccount) chargeTo(name string) {
	if !flow.IsIdentity(name) {
		return
	}
	a.once.Do(func() {
		a.metered.SetClient(name)
		if admitted := connlimit.Of(a.raw).Admit(name); !admitted {
			_ = a.raw.Close()
		}
	})
}
