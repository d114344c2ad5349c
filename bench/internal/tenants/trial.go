package tenants

import (
	"context"
	"errors"
	"os"
	"time"

	"github.com/leasenode/leasenode/bench/internal/sut"
)

// trialTimeout is well above the 14 minutes that the longest trial, with 10,000 alarms, can take.
const trialTimeout = 25 * time.Minute

// trial runs one scenario on a new cluster.
type trial struct {
	*Suite
	dir      string
	cluster  *sut.Cluster
	services []*service
}

type scenario func(*trial, context.Context) error

// runTrial returns after all processes of the trial have been killed. hosts is optional.
func (s *Suite) runTrial(ctx context.Context, hosts []sut.Host, run scenario) error {
	ctx, cancel := context.WithTimeout(ctx, trialTimeout)
	defer cancel()
	dir, err := os.MkdirTemp(s.Dir, "trial-")
	if err != nil {
		return err
	}
	home := sut.Home{Dir: dir, Hosts: hosts}
	cluster, err := sut.StartLeasenode(ctx, home, sut.Leasenode{Binary: s.Leasenode})
	if err != nil {
		return err
	}
	s.results.version = cluster.Version()
	t := &trial{Suite: s, dir: dir, cluster: cluster}
	err = run(t, ctx)
	for _, service := range t.services {
		err = errors.Join(err, service.close())
	}
	return errors.Join(err, cluster.Close(), ctx.Err())
}
