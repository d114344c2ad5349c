package api

import (
	"net"
	"sync"
	"sync/atomic"

	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/internal/base/connlimit"
	"github.com/leasenode/leasenode/internal/base/flow"
)

// connOwner attributes a connection to the first identity that authenticates on it. With a token, or
// over HTTP, that is known only at the first call.
type connOwner struct {
	raw     net.Conn
	metered *sendbudget.Conn
	once    sync.Once
	// clientStreams counts against [maxClientStreams].
	clientStreams atomic.Int32
}

// identify counts the connection against the client of that name, and closes it if that client has
// too many. It ignores a name that is only an address, and every identity after the first.
func (o *connOwner) identify(name string) {
	if !flow.IsIdentity(name) {
		return
	}
	o.once.Do(func() {
		o.metered.SetClient(name)
		if admitted := connlimit.Of(o.raw).Admit(name); !admitted {
			_ = o.raw.Close()
		}
	})
}
