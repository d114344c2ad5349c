package proxy

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// Replicas that named tenants differently would give one two leases. So the first records its [keys.Rules.Naming] as the
// owner of the key replicas/SERVICE/naming. That record outlives its lease.

const (
	// namingTTL makes replicas that start together meet the first one's lease. It also makes the record one of the last
	// that a quota retires.
	namingTTL = time.Minute
	// namingInterval is how soon a running proxy restores a record that was retired, or notices that it was replaced.
	namingInterval = 10 * time.Second
)

var errOtherNaming = errors.New("--key would rename the tenants")

func namingKey(service string) string { return ondemand.MemberPrefix + service + "/naming" }

// proposeNaming returns the naming of the service, which becomes this proxy's if it has none.
func (p *proxy) proposeNaming(ctx context.Context) (string, error) {
	key := namingKey(p.Service)
	current, err := p.cluster.Get(ctx, lease.GetRequest{Key: key})
	if err != nil || current.Record.Epoch > 0 {
		return current.Record.Owner, err
	}
	request := lease.AcquireRequest{Key: key, Owner: p.rules.Naming(), TTL: namingTTL, RequestID: rand.Text()}
	_, err = p.cluster.Acquire(ctx, request)
	for lease.CodeOf(err) == lease.CodeInvalid && request.TTL > time.Second { // the cluster limits TTLs
		request.TTL = (request.TTL / 2).Truncate(time.Second)
		_, err = p.cluster.Acquire(ctx, request)
	}
	if held, ok := errors.AsType[*lease.HeldError](err); ok {
		return held.Record.Owner, nil
	}
	return request.Owner, err
}

// checkNaming returns errOtherNaming unless this proxy names tenants as its service does.
func (p *proxy) checkNaming() error {
	ctx, cancel := context.WithTimeout(p.serving, 2*p.clusterTimeout()) // for a read and a write
	defer cancel()
	own := p.rules.Naming()
	recorded, err := p.proposeNaming(ctx)
	if err != nil || recorded == own {
		return err
	}
	return fmt.Errorf(`%w: the service uses %s, and this replica %s. `+
		`Correct --key, or use another --service. If this one has no data, and has had no replicas for a minute, `+
		`you can run "leasenode retire %s"`,
		errOtherNaming, recorded, own, namingKey(p.Service))
}

// namingLoop repeats checkNaming until the proxy shuts down.
func (p *proxy) namingLoop() {
	for wakeup.Sleep(p.serving, namingInterval) {
		if err := p.checkNaming(); errors.Is(err, errOtherNaming) {
			p.stopServing(err)
		}
	}
}
