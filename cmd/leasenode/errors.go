package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/cmd/leasenode/internal/supervisor"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/tenant"
	"github.com/leasenode/leasenode/node"
)

// This file turns the error that a command returns into a message, an exit code and, with -o json, an object.
//
// The errors of package lease have advice in their text, such as "unavailable: not applied, safe to retry". Where
// that advice does not fit a command, one of the wrappers here replaces that part of the text.

// Exit codes. Scripts rely on them.
const (
	exitOK          = 0
	exitFailed      = 1
	exitUsage       = 2
	exitHeld        = 3
	exitLost        = 4
	exitUnavailable = 5
)

// reasonFailed is the reason of an error without a [lease.Code].
const reasonFailed = "FAILED"

// usageError reports an invalid command line.
type usageError struct{ err error }

func (e *usageError) Error() string { return e.err.Error() }
func (e *usageError) Unwrap() error { return e.err }

// Code implements the interface of [lease.CodeOf].
func (e *usageError) Code() lease.Code { return lease.CodeInvalid }

func usagef(format string, args ...any) error {
	return &usageError{fmt.Errorf(format, args...)}
}

// attemptError reports an acquire with an unknown outcome, and carries the request ID for a retry.
// Anyone who knows the ID can claim the grant, so it is printed nowhere else.
type attemptError struct {
	requestID string
	err       error
}

func (e *attemptError) Error() string { return e.err.Error() }
func (e *attemptError) Unwrap() error { return e.err }

// asUnknownOutcome marks a mutation that was canceled or timed out as having an unknown outcome.
func asUnknownOutcome(err error) error {
	interrupted := errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
	if interrupted && lease.CodeOf(err) == "" {
		return fmt.Errorf("%w: %w", lease.ErrOutcomeUnknown, err)
	}
	return err
}

// partialError reports that a command failed after applying some of its changes.
type partialError struct{ err error }

func (e *partialError) Error() string {
	return strings.ReplaceAll(e.err.Error(), lease.ErrUnavailable.Error(), "unavailable")
}
func (e *partialError) Unwrap() error    { return e.err }
func (e *partialError) Code() lease.Code { return lease.CodeOutcomeUnknown }

// asPartial wraps the error of a command that has already made some of its changes. UNAVAILABLE and WRONG_CLUSTER
// would tell a script that nothing was applied, so they become OUTCOME_UNKNOWN. Other errors, and nil, are
// returned as they are.
func asPartial(err error) error {
	if code := lease.CodeOf(err); code == lease.CodeUnavailable || code == lease.CodeWrongCluster {
		return &partialError{err}
	}
	return err
}

// notRunError reports that "leasenode lock" does not know whether it was granted the key, and has not run its
// command. It omits the usual advice to retry with the request ID, because lock has no flag for that.
type notRunError struct{ err error }

func (e *notRunError) Error() string {
	return strings.ReplaceAll(e.err.Error(), lease.ErrOutcomeUnknown.Error(), "outcome unknown") +
		"; the command was not run, but the key may remain held for up to --ttl or --at-least"
}
func (e *notRunError) Unwrap() error { return e.err }

// asNotRun wraps an unknown outcome in a notRunError.
func asNotRun(err error) error {
	if lease.CodeOf(err) == lease.CodeOutcomeUnknown {
		return &notRunError{err}
	}
	return err
}

// isUnavailable reports whether err means that the cluster was unavailable or the outcome is
// unknown.
func isUnavailable(err error) bool {
	code := lease.CodeOf(err)
	return code == lease.CodeUnavailable || code == lease.CodeOutcomeUnknown
}

// exitError sets the exit code. If err is nil, nothing is printed.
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
		return node.ExitCode(err) // a code for the failure of a node, or else exitFailed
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
		// There is nowhere left to report a write error.
		_ = writeJSON(a.stdout, errorJSON{failureOf(err, a.message(err))})
	}
}

// message formats err as one line, with advice.
func (a *app) message(err error) string {
	escaped := strings.NewReplacer("\r\n", "\n", "\r", `\r`).Replace(err.Error())
	lines := strings.FieldsFunc(escaped, func(r rune) bool { return r == '\n' })
	text := strings.Join(lines, "; ")
	hint := wire.Hint(err)
	if before, after, found := strings.Cut(text, hint+": "); hint != "" && found {
		text = hint + ": " + before + after
	}

	var usage *usageError
	var attempt *attemptError
	var dev *devcluster.UnavailableError // "leasenode dev" did not respond, so advice on --endpoints would mislead
	var advance *devcluster.AdvanceError
	switch {
	case errors.As(err, &advance):
		// "dev advance" may have moved the test clock. Repeating a duration would then move it twice.
		return fmt.Sprintf("%s; retry with --to %d instead of the duration", text, advance.To.Millis())
	case errors.As(err, &dev):
		return text
	case errors.As(err, &usage):
		return fmt.Sprintf(`%s (see "%s --help")`, text, a.command)
	case errors.As(err, &attempt):
		return text + "; retry with --request-id " + attempt.requestID
	case lease.CodeOf(err) == lease.CodeUnavailable && hint == "":
		return fmt.Sprintf(`%s; tried %s; %s`,
			text, strings.Join(a.endpoints, ", "), a.remedy(client.IsServerError(err)))
	case lease.CodeOf(err) == lease.CodeUnauthenticated && a.tokenFile != "":
		return fmt.Sprintf(`%s; check that %s has only the token, without quotes or "Bearer"`, text, a.tokenFile)
	case isUnavailable(err):
		return fmt.Sprintf(`%s; tried %s`, text, strings.Join(a.endpoints, ", "))
	default:
		return text
	}
}

// remedy returns advice for an unavailable cluster. If a node responded, the endpoints are correct.
func (a *app) remedy(responded bool) string {
	advice := `see "` + a.commandLine(append([]string{"status"}, a.clusterFlags...)...) + `"`
	if a.command == "leasenode status" {
		advice = "check that the nodes are running"
	}
	hasEndpoints := slices.Contains(a.clusterFlags, "--endpoints") || strings.Join(a.endpoints, ",") != defaultEndpoints
	if responded || hasEndpoints {
		return advice
	}
	return advice + `, or start a local cluster with "leasenode dev"`
}

// readError reports a failed read. It omits the assurance that nothing was applied, which matters
// only for writes.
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
	// RequestID is set only if the outcome of an acquire is unknown.
	RequestID string `json:"request_id,omitempty"`
	// RetryAfterMs is set only if the cluster suggested a delay.
	RetryAfterMs int64 `json:"retry_after_ms,omitempty"`
}

// failureOf returns the JSON form of err. If the key is held or the lease is lost, it includes the key's current
// record.
func failureOf(err error, message string) failureJSON {
	f := failureJSON{
		Reason:       string(lease.CodeOf(err)),
		Message:      message,
		RetryAfterMs: protocol.RetryAfter(err).Milliseconds(),
	}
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

// commandExit makes this process end as the user's command did: with the same exit code, or from the same signal.
// If err is not about the command's exit, it is returned unchanged.
func (a *app) commandExit(err error) error {
	exit, ok := errors.AsType[*supervisor.ExitError](err)
	if !ok {
		return err
	}
	if a.exitBy != nil {
		a.exitBy(exit.Signal)
	}
	return &exitError{code: exit.Code, err: exit.Err}
}
