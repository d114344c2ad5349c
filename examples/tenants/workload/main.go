// Command workload tests the service under the chaos harness; see README.md. It runs a replica as a
// child process, and repeatedly pauses and kills it while writing notes to it.
//
// The database numbers notes consecutively. If an acknowledged note is lost, or two replicas write
// concurrently, the harness detects a duplicate number.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// settleTime limits the wait for the outcome of the last write.
const settleTime = 3 * time.Second

func main() {
	asReplica := flag.Bool("replica", false, "run as the replica until standard input is closed")
	missesPauses := flag.Bool("misses-pauses", false, "break the lease check by using a clock that ignores process pauses")
	flag.Parse()
	run := drive
	if *asReplica {
		run = func() error { return serve(*missesPauses) }
	}
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "workload:", err)
		os.Exit(1)
	}
}

// drive writes notes until SIGTERM, and restarts the replica after each kill.
func drive() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	w := newWriter()
	for {
		r, err := startReplica()
		if err != nil {
			return err
		}
		disrupted := make(chan bool, 1)
		go func() { disrupted <- r.disrupt(ctx) }()
		killed, ended := false, false
		for !ended {
			w.write(context.Background(), r.url)
			select {
			case killed = <-disrupted:
				ended = true
			default:
			}
		}
		if killed {
			continue
		}
		settle, cancel := context.WithTimeout(context.Background(), settleTime)
		defer cancel()
		for w.unsettled && settle.Err() == nil {
			w.write(settle, r.url)
		}
		return errors.Join(r.stop(), w.lines.Err())
	}
}
