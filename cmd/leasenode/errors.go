package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/app/node"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/tenant"
)

// Exit codes. Scripts rely on them.
const (
	exitDone        = 0
	exitFailed      = 1
	exitUsage       = 2
	exitHeld        = 3
	exitLost        = 4
	exitUnavailable = 5
)

// reasonFailed is the reason of an error without a [lease.Code].
const reasonFailed = "FAILED"

// usageError says that the command line is wrong.
type usageError struct{ err error }

func (e *usageError) Error() string { return e.err.Error() }
func (e *usageError) Unwrap() error { return e.err }

// Code is that of an argument that the store refuses.
func (e *usageError) Code() lease.Code { return lease.CodeInvalid }

func usagef(format string, args ...any) error {
	return &usageError{fmt.Errorf(format, args...)}
}

// attemptError is the error of an acquire with an unknown outcome. It has the request id to
// repeat the acquire with. Whoever knows the id can take the grant, so nothing else shows it.
type attemptError struct {
	requestID string
	err       error
}

func (e *attemptError) Error() string { return e.err.Error() }
func (e *attemptError) Unwrap() error { return e.err }

// asUnknownOutcome returns the error of a mutation. If the call was cut short before the
// store answered, the mutation may have been done, and its outcome is unknown.
func asUnknownOutcome(err error) error {
	cut := errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
	if cut && lease.CodeOf(err) == "" {
		return fmt.Errorf("%w: %w", lease.ErrOutcomeUnknown, err)
	}
	return err
}

// partlyDoneError is the error of a command of several changes, of which some were made.
type partlyDoneError struct{ err error }

func (e *partlyDoneError) Error() string {
	return strings.ReplaceAll(e.err.Error(), lease.ErrUnavailable.Error(), "unavailable")
}
func (e *partlyDoneError) Unwrap() error    { return e.err }
func (e *partlyDoneError) Code() lease.Code { return lease.CodeOutcomeUnknown }

// asPartlyDone returns the error of a command that has made a change before err. It does not have
// the reason UNAVAILABLE, which promises that nothing was done.
func asPartlyDone(err error) error {
	if code := lease.CodeOf(err); code == lease.CodeUnavailable || code == lease.CodeWrongCluster {
		return &partlyDoneError{err}
	}
	return err
}

// notRunError is the error of a lock whose acquire has an unknown outcome. It leaves out the advice
// to repeat the request id, for which lock has no flag.
type notRunError struct{ err error }

func (e *notRunError) Error() string {
	return strings.ReplaceAll(e.err.Error(), lease.ErrOutcomeUnknown.Error(), "outcome unknown") +
		"; the command was not run, but the key may stay taken for up to --ttl or --at-least"
}
func (e *notRunError) Unwrap() error { return e.err }

// asNotRun returns the error of a lock whose acquire has ended with err.
func asNotRun(err error) error {
	if lease.CodeOf(err) == lease.CodeOutcomeUnknown {
		return &notRunError{err}
	}
	return err
}

// isUnanswered reports whether err says that no node has served the call.
func isUnanswered(err error) bool {
	code := lease.CodeOf(err)
	return code == lease.CodeUnavailable || code == lease.CodeOutcomeUnknown
}

// exitError ends the program with an exit code. Without an err, nothing is printed.
type exitError struct {
	code int
	err  error
}

func (e *exitError) Error() string {
	if e.err == nil {
		return fmt.Sprintf("exit code %d", e.code)
	}
	return e.err.Error()
}

func (e *exitError) Unwrap() error { return e.err }

// exitCode returns the exit code of an error.
func exitCode(err error) int {
	if exit, ok := errors.AsType[*exitError](err); ok {
		return exit.code
	}
	switch lease.CodeOf(err) {
	case lease.CodeInvalid, tenant.CodeIDInvalid:
		return exitUsage
	case lease.CodeHeld:
		return exitHeld
	case lease.CodeLost, lease.CodeFenced:
		return exitLost
	case lease.CodeUnavailable, lease.CodeOutcomeUnknown:
		return exitUnavailable
	default:
		return node.ExitCode(err)
	}
}

// fail prints err in one line on standard error and, with -o json, as an object on standard
// output. It returns the exit code.
func (a *app) fail(err error) int {
	a.notice("leasenode: %s", a.message(err))
	a.failJSON(err)
	return exitCode(err)
}

// failJSON prints err as an object if -o json is given.
func (a *app) failJSON(err error) {
	if a.output.value == "json" {
		// There is no other place to report an error of this.
		_ = writeJSON(a.stdout, errorJSON{failureOf(err, a.message(err))})
	}
}

// message returns in one line what happened and what to do.
func (a *app) message(err error) string {
	text := strings.Join(strings.FieldsFunc(err.Error(), func(r rune) bool { return r == '\n' || r == '\r' }), "; ")
	var usage *usageError
	var attempt *attemptError
	var dev *devcluster.UnavailableError // --endpoints have nothing to do with it
	var advance *devcluster.AdvanceError
	switch {
	case errors.As(err, &advance):
		return fmt.Sprintf("%s; repeat the command with --to %d in place of the duration", text, advance.To.Millis())
	case errors.As(err, &dev):
		return text
	case errors.As(err, &usage):
		return fmt.Sprintf(`%s (see "%s --help")`, text, a.command)
	case errors.As(err, &attempt):
		return text + "; repeat the command with --request-id " + attempt.requestID
	case lease.CodeOf(err) == lease.CodeUnavailable:
		return fmt.Sprintf(`%s; asked %s; %s`, text, strings.Join(a.endpoints, ", "), a.remedy(client.IsServerError(err)))
	case lease.CodeOf(err) == lease.CodeOutcomeUnknown:
		return fmt.Sprintf(`%s; asked %s`, text, strings.Join(a.endpoints, ", "))
	default:
		return text
	}
}

// remedy says what to do when no node has served the call. If one has answered, the endpoints
// are right.
func (a *app) remedy(answered bool) string {
	look := `see "leasenode status"`
	if a.command == "leasenode status" {
		look = "check that the nodes run"
	}
	if answered {
		return look
	}
	if a.endpointsTyped || strings.Join(a.endpoints, ",") != defaultEndpoints {
		return look + ", and check that --endpoints has client addresses of the nodes (--api-addr), not peer addresses (--peer-addr)"
	}
	return look + `, or start a cluster here with "leasenode dev"`
}

// readError is the error of a read. It leaves out "certainly not done", which only matters for
// changes.
type readError struct{ err error }

func (e *readError) Error() string {
	return strings.ReplaceAll(e.err.Error(), lease.ErrUnavailable.Error(), "unavailable, retry")
}
func (e *readError) Unwrap() error { return e.err }

// errorJSON is the output of a failed command with -o json.
type errorJSON struct {
	Error failureJSON `json:"error"`
}

type failureJSON struct {
	Reason  string      `json:"reason"`
	Message string      `json:"message"`
	Record  *recordJSON `json:"record"`
	// RequestID is there only if the outcome of an acquire is unknown.
	RequestID string `json:"request_id,omitempty"`
	// RetryAfterMs is there only if the cluster has said when to retry.
	RetryAfterMs int64 `json:"retry_after_ms,omitempty"`
}

func failureOf(err error, message string) failureJSON {
	f := failureJSON{Reason: string(lease.CodeOf(err)), Message: message, RetryAfterMs: lease.RetryAfter(err).Milliseconds()}
	if f.Reason == "" {
		f.Reason = reasonFailed
	}
	var held *lease.HeldError
	var lost *lease.LostError
	var attempt *attemptError
	switch {
	case errors.As(err, &held):
		f.Record = new(recordOf(held.Record, held.Remaining))
	case errors.As(err, &lost):
		f.Record = new(recordOf(lost.Record, lost.Remaining))
	case errors.As(err, &attempt):
		f.RequestID = attempt.requestID
	}
	return f
}
