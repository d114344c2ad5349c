package proxy_test

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"path/filepath"
	"sync/atomic"
	"syscall"
)

var errOutage = errors.New("injected outage")

// outage makes the calls to a dependency fail or hang. The zero value lets them pass.
type outage struct{ current atomic.Pointer[outagePeriod] }

type outagePeriod struct {
	hangs bool
	ended <-chan struct{}
}

// begin begins an outage that lasts as long as ctx.
func (o *outage) begin(ctx context.Context, hangs bool) {
	o.current.Store(&outagePeriod{hangs: hangs, ended: ctx.Done()})
}

func (o *outage) pass(ctx context.Context) error {
	period := o.current.Load()
	if period == nil {
		return nil
	}
	select {
	case <-period.ended:
		return nil
	default:
	}
	if !period.hangs {
		return errOutage
	}
	select {
	case <-period.ended:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// link returns the outage of the connections that r makes to address.
func (r *replica) link(address string) *outage {
	o, _ := r.links.LoadOrStore(address, new(outage))
	return o.(*outage)
}

func (r *replica) dial(ctx context.Context, network, address string) (net.Conn, error) {
	link := r.link(address)
	if err := link.pass(ctx); err != nil {
		return nil, err
	}
	conn, err := r.s.Dial(ctx, network, address)
	if err != nil {
		return nil, err
	}
	c := &faultyConn{Conn: conn, link: link}
	c.open, c.markClosed = context.WithCancel(context.Background())
	return c, nil
}

// faultyConn receives nothing during an outage. Its other end does not learn of a close until the outage ends.
type faultyConn struct {
	net.Conn
	link       *outage
	open       context.Context
	markClosed context.CancelFunc
}

func (c *faultyConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		if err := c.link.pass(c.open); err != nil {
			return 0, err
		}
	}
	return n, err
}

func (c *faultyConn) Close() error {
	c.markClosed()
	if c.link.pass(c.open) == nil {
		return c.Conn.Close()
	}
	go func() {
		_ = c.link.pass(context.Background())
		_ = c.Conn.Close()
	}()
	return nil
}

// faultyDisk implements [tenantdb.Disk]. The application consults it too, before it writes.
type faultyDisk struct {
	outage
	full  outage // unlike limit, it blames no database
	limit atomic.Pointer[diskLimit]
}

type diskLimit struct {
	dir   string
	bytes int64
}

func (d *faultyDisk) check(ctx context.Context) error {
	if free, _ := d.Space(""); free == 0 || d.full.pass(ctx) != nil {
		return syscall.ENOSPC
	}
	return d.pass(ctx)
}

func (d *faultyDisk) WriteFile(string, []byte) error { return d.check(context.Background()) }

func (d *faultyDisk) Space(string) (free, total int64) {
	limit := d.limit.Load()
	if limit == nil {
		return 1 << 40, 1 << 40
	}
	free = limit.bytes
	_ = filepath.Walk(limit.dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil {
			free -= info.Size()
		}
		return nil
	})
	return max(0, free), limit.bytes
}
