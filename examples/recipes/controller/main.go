// Command controller runs a controller-runtime manager that elects its leader with leasenode.
package main

import (
	"context"
	"flag"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client/config"
	"sigs.k8s.io/controller-runtime/pkg/healthz"
	ctrllog "sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
)

func main() {
	var options manager.Options
	endpoints := flag.String("endpoints", "127.0.0.1:7201,127.0.0.1:7202,127.0.0.1:7203", "leasenode endpoints")
	flag.StringVar(&options.HealthProbeBindAddress, "probes", "0", "address for /readyz, or 0 for none")
	flag.StringVar(&options.Metrics.BindAddress, "metrics", "0", "address for /metrics, or 0 for none")
	flag.Parse()

	if err := run(strings.Split(*endpoints, ","), options); err != nil {
		log.Fatal(err)
	}
}

func run(endpoints []string, options manager.Options) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	c, err := client.Dial(endpoints)
	if err != nil {
		return err
	}
	defer c.Close()

	h, err := holder.New(c, holder.Config{TTL: 15 * time.Second})
	if err != nil {
		return err
	}
	leader := &lock{holder: h, key: "controllers/configmaps"}
	options.LeaderElection = true
	options.LeaderElectionResourceLockInterface = leader

	ctrllog.SetLogger(logr.FromSlogHandler(slog.Default().Handler()))
	kube, err := config.GetConfig()
	if err != nil {
		return err
	}
	mgr, err := manager.New(kube, options)
	if err != nil {
		return err
	}
	if err := mgr.AddReadyzCheck("ping", healthz.Ping); err != nil {
		return err
	}

	reconciler := func(_ context.Context, req reconcile.Request) (reconcile.Result, error) {
		// After a pause, a reconciler can run before the lock exits the process.
		if err := leader.lease.Check(); err != nil {
			return reconcile.Result{}, err
		}
		log.Printf("reconciling %s at epoch %d", req, leader.lease.Epoch())
		return reconcile.Result{}, nil
	}
	err = builder.ControllerManagedBy(mgr).For(&corev1.ConfigMap{}).Complete(reconcile.Func(reconciler))
	if err != nil {
		return err
	}
	return leader.run(ctx, mgr)
}
