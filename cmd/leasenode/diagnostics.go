package main

import (
	"bytes"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"

	"github.com/go-logr/stdr"
	"go.opentelemetry.io/otel"
	"google.golang.org/grpc/grpclog"

	"github.com/leasenode/leasenode/internal/base/logqueue"
)

// queueDiagnostics sends messages for standard error through a queue, so that a long-running command does not
// block or die if their reader stalls or exits. If the queue overflows, lines are dropped, and report gets their
// number. Call it once, before starting goroutines. run flushes the queue at the end.
func (a *app) queueDiagnostics(report func(dropped int)) {
	a.diagnostics = logqueue.NewWriter(a.stderr, report)
	if a.redirect != nil {
		a.redirect(a.diagnostics)
	}
}

// printDropped marks a gap in queued output. It bypasses the queue.
func (a *app) printDropped(dropped int) {
	fmt.Fprintf(a.stderr, "leasenode: dropped %d lines because the output is too slow\n", dropped)
}

func (a *app) flushDiagnostics() {
	if a.diagnostics != nil {
		a.diagnostics.Flush()
	}
}

// redirectProcess sends the global logs of libraries to w, and turns a broken standard output or
// error into a write error.
func redirectProcess(w io.Writer) {
	// By default, SIGPIPE kills the process. It is caught instead of ignored, because child processes would
	// inherit an ignored signal.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	log.SetOutput(withoutBodies{w})
	otel.SetLogger(stdr.New(log.Default()))
	grpclog.SetLoggerV2(grpcLogger(w))
}

// withoutBodies shortens net/http's log line about stray data on an idle connection. It quotes that data, which is
// usually the body of an application's response.
type withoutBodies struct{ io.Writer }

func (w withoutBodies) Write(line []byte) (int, error) {
	const message = "Unsolicited response received on idle HTTP channel"
	prefix, _, found := bytes.Cut(line, []byte(message))
	if !found {
		return w.Writer.Write(line)
	}
	_, err := fmt.Fprintf(w.Writer, "%s%s\n", prefix, message)
	return len(line), err
}

// grpcLogger takes its level from the same environment variables as gRPC's default logger.
func grpcLogger(w io.Writer) grpclog.LoggerV2 {
	// gRPC also writes each message to the writers of the lower levels, so only one of them needs to be w.
	infos, warnings, errs := io.Discard, io.Discard, io.Discard
	switch strings.ToLower(os.Getenv("GRPC_GO_LOG_SEVERITY_LEVEL")) {
	case "info":
		infos = w
	case "warning":
		warnings = w
	case "error", "":
		errs = w
	}
	verbosity, _ := strconv.Atoi(os.Getenv("GRPC_GO_LOG_VERBOSITY_LEVEL")) // 0 if unset or invalid
	return grpclog.NewLoggerV2WithVerbosity(infos, warnings, errs, verbosity)
}
