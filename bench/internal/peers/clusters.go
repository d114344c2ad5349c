package peers

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/leasenode/leasenode/bench/internal/slow"
	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/bench/internal/workloads"
)

// This file starts the clusters that one phase of "bench peers" compares.

// setup describes the clusters of a phase.
type setup struct {
	systems systemSet
	delays  slow.Delays
}

// systemSet selects the systems to start.
type systemSet uint8

const (
	everySystem systemSet = iota
	mainSystems           // etcd and leasenode
	withTLS               // the same, with and without TLS
	onlyTLS               // the same, only with TLS
)

// start starts new clusters. Call the returned function to stop them, even after an error.
func (b *benchmark) start(ctx context.Context, s setup) (workloads.Clusters, func() error, error) {
	b.clusters++
	home := sut.Home{Dir: fmt.Sprintf("%s/%d", b.config.Dir, b.clusters), Delays: s.delays}
	clusters := workloads.Clusters{OrderedKeys: b.config.orderedKeys}
	var started []*sut.Cluster
	stop := func() (err error) {
		for _, cluster := range started {
			err = errors.Join(err, cluster.Close())
		}
		if b.config.Keep {
			return err
		}
		return errors.Join(err, os.RemoveAll(home.Dir))
	}
	secured, err := home.WithTLS()
	if err != nil {
		return clusters, stop, err
	}

	etcd := func(home sut.Home) (*sut.Cluster, error) { return sut.StartEtcd(ctx, home) }
	leasenode := func(home sut.Home) (*sut.Cluster, error) {
		return sut.StartLeasenode(ctx, home, sut.Leasenode{Binary: b.config.Leasenode})
	}
	zooKeeper := func(home sut.Home) (*sut.Cluster, error) { return sut.StartZooKeeper(ctx, home) }
	systems := []struct {
		name    string
		into    **sut.Cluster // the field of clusters to set
		enabled bool
		start   func(sut.Home) (*sut.Cluster, error)
		home    sut.Home
	}{
		{"etcd", &clusters.Etcd, s.systems != onlyTLS, etcd, home},
		{"leasenode", &clusters.Leasenode, s.systems != onlyTLS, leasenode, home},
		{"etcd, TLS", &clusters.EtcdTLS, s.systems == withTLS || s.systems == onlyTLS, etcd, secured},
		{"leasenode, TLS", &clusters.LeasenodeTLS, s.systems == withTLS || s.systems == onlyTLS, leasenode, secured},
		{"ZooKeeper", &clusters.ZooKeeper, s.systems == everySystem, zooKeeper, home},
	}

	for _, system := range systems {
		if !system.enabled {
			continue
		}
		b.progress("start " + system.name)
		cluster, err := system.start(system.home)
		if errors.Is(err, sut.ErrNotInstalled) {
			b.versions[system.name] = workloads.NotInstalled
			b.progress("    " + err.Error())
			continue
		}
		if err != nil {
			return clusters, stop, err
		}
		*system.into = cluster
		started = append(started, cluster)
		b.versions[system.name] = cluster.Version()
	}
	return clusters, stop, nil
}
