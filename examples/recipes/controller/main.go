// Command controller runs a controller-runtime manager on the replica that holds a lease.
package main

import (
	"context"
	"errors"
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
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client/config"
	"sigs.k8s.io/controller-runtime/pkg/controller"
	ctrllog "sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/metrics/server"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
)

func main() {
	endpoints := flag.String("endpoints", "127.0.0.1:7201,127.0.0.1:7202,127.0.0.1:7203", "leasenode endpoints")
	flag.Parse()

	err := run(strings.Split(*endpoints, ","))
	if err != nil && !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
}

func run(endpoints []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	host, err := os.Hostname()
	if err != nil {
		return err
	}

	c, err := client.Dial(endpoints)
	if err != nil {
		return err
	}
	defer c.Close()

	h, err := holder.New(c, holder.Config{Owner: host, TTL: 15 * time.Second})
	if err != nil {
		return err
	}
	defer h.Close()

	ctrllog.SetLogger(logr.FromSlogHandler(slog.Default().Handler()))
	kube, err := config.GetConfig()
	if err != nil {
		return err
	}

	work := runManager(kube, func(_ context.Context, req reconcile.Request, epoch uint64) error {
		log.Printf("reconciling %s at epoch %d", req, epoch)
		return nil
	})

	// Run the manager whenever this replica holds the lease. If it does not stop in time, exit the process.
	exit := func(*holder.Lease) {
		log.Fatal("the manager is still running without the lease")
	}
	return h.Run(ctx, "controllers/configmaps", work, holder.WithReacquire(), holder.WithHardDeadline(exit))
}

// reconciler reconciles one object. epoch is the fencing token for external systems.
type reconciler func(ctx context.Context, req reconcile.Request, epoch uint64) error

// runManager returns work that reconciles ConfigMaps until its context ends. Each run creates a
// manager, because a stopped manager cannot be restarted.
func runManager(kube *rest.Config, r reconciler) holder.Work {
	return func(ctx context.Context, l *holder.Lease) error {
		mgr, err := manager.New(kube, manager.Options{
			// No timeout: the lease must not be released while a reconciler runs.
			GracefulShutdownTimeout: new(time.Duration(-1)),
			Metrics:                 server.Options{BindAddress: "0"},
		})
		if err != nil {
			return err
		}

		reconcileIfHeld := func(ctx context.Context, req reconcile.Request) (reconcile.Result, error) {
			if err := l.Check(); err != nil {
				return reconcile.Result{}, err
			}
			err := r(ctx, req, l.Epoch())
			return reconcile.Result{}, err
		}
		err = builder.ControllerManagedBy(mgr).
			For(&corev1.ConfigMap{}).
			WithOptions(controller.Options{SkipNameValidation: new(true)}). // each run reuses the name
			Complete(reconcile.Func(reconcileIfHeld))
		if err != nil {
			return err
		}
		return mgr.Start(ctx)
	}
}
