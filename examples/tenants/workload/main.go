// Command workload has the chaos harness judge the service: README.md says how. It runs a replica as a process of
// its own, stops and kills it again and again, and writes one note after the other there.
//
// Each note has the number that its database gave it: 1, 2, 3 and on. If an acknowledged note is lost, or two
// replicas write at once, a number is given twice, and the harness sees that.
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

// settleTime is how long it may take, in the end, to find out whether the last note is written.
const settleTime = 3 * time.Second

func main() {
	asReplica := flag.Bool("replica", false, "be the replica, until standard input ends")
	missesPauses := flag.Bool("misses-pauses", false, "take the check of the lease out: measure it with a clock that does not see pauses")
	flag.Parse()
	run := judge
	if *asReplica {
		run = func() error { return serve(*missesPauses) }
	}
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "workload:", err)
		os.Exit(1)
	}
}

// judge writes notes until SIGTERM, through one replica after the other.
func judge() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	w := newWriter()
	for {
		r, err := startReplica()
		if err != nil {
			return err
		}
		harmed := make(chan bool, 1)
		go func() { harmed <- r.harm(ctx) }()
		killed, ended := false, false
		for !ended {
			w.write(context.Background(), r.url)
			select {
			case killed = <-harmed:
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
