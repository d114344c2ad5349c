// Command gocron runs a job once a minute on one of its replicas.
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/go-co-op/gocron/v2"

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

	// Every replica schedules the job. The locker lets only one of them run it in each round.
	jobLocker := locker{holder: h, atLeast: 30 * time.Second}
	scheduler, err := gocron.NewScheduler(gocron.WithDistributedLocker(jobLocker))
	if err != nil {
		return err
	}

	task := gocron.NewTask(func() { log.Print("sending the report") })
	everyMinute := gocron.CronJob("* * * * *", false)
	_, err = scheduler.NewJob(everyMinute, task, gocron.WithName("report"))
	if err != nil {
		return errors.Join(err, scheduler.Shutdown())
	}
	scheduler.Start()
	<-ctx.Done()
	return scheduler.Shutdown()
}
