package proxy

import (
	"cmp"
	"errors"
	"net/http"
	"slices"

	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/app"
	"github.com/leasenode/leasenode/proxy/internal/keys"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

const seeLog = "; the proxy's log says why"

// failureRule gives the response for one kind of error.
type failureRule struct {
	reason   string // appears in the Proxy-Status header, and labels the error metric
	matches  func(error) bool
	describe describeFunc
}

// describeFunc returns the failure for an error, without its reason.
type describeFunc func(error) failure

// failureRules maps errors to responses, and is never modified. The first rule that matches applies, and the last one
// matches every error.
//
// Any status but 502 promises the client that its request was not executed. An error can match several rules, so the
// three with status 502 come first.
var failureRules = []failureRule{
	{"key_not_placed", hasType[notPlacedError], describeNotPlaced},
	{"not_stored", is(tenantdb.ErrNotStored), badGateway("proxy_internal_error", tenantdb.ErrNotStored.Error()+seeLog)},
	{"outcome_unknown", is(httponce.ErrMaybeExecuted), badGateway("connection_terminated",
		"a connection broke, or the replica gave up the key, before the response was complete")},

	{"missing_key", is(keys.ErrMissing), describeBadRequest},
	{"invalid_key", is(keys.ErrInvalid), describeBadRequest},
	{"invalid_body", is(errBadBody), func(error) failure { return describeBadRequest(errBadBody) }},
	{"invalid_body", hasType[lengthRequiredError], describeLengthRequired},
	{"reserved_path", is(keys.ErrReserved), describeReserved},
	{"key_refused", hasType[refusedError], describeRefused},

	{"database_corrupt", is(tenantdb.ErrCorrupt), unavailable(tenantdb.ErrCorrupt.Error())},
	{"database_unavailable", is(tenantdb.ErrLaterEpoch), unavailable(tenantdb.ErrLaterEpoch.Error())},
	{"database_unavailable", is(tenantdb.ErrMissingStore), unavailable(tenantdb.ErrMissingStore.Error())},
	{"database_unavailable", is(tenantdb.ErrNotALink), unavailable(tenantdb.ErrNotALink.Error())},
	{"database_unavailable", is(tenantdb.ErrLinkReplaced), unavailable(tenantdb.ErrLinkReplaced.Error())},
	{"database_unavailable", lacksSpace, unavailable(tenantdb.HintDiskFull)},
	{"database_unavailable", is(errNoDatabase), unavailable(errNoDatabase.Error() + seeLog)},
	{"start_failed", is(errStartFailed), describeStart},
	{"starting", hasType[app.StartError], describeStart},
	{"quarantined", is(errQuarantined), unavailable(errQuarantined.Error())},
	{"no_owner", is(errOtherKeys), unavailable(errOtherKeys.Error())},
	{"overloaded", is(errSpoolsFull), unavailable(errSpoolsFull.Error())},
	{"overloaded", is(errSpoolFailed), unavailable(errSpoolFailed.Error() + seeLog)},
	{"application_unavailable", is(errUnreachable), unavailable(errUnreachable.Error())},
	{"overloaded", is(errTooManyRequests), unavailable(errTooManyRequests.Error())},
	{"overloaded", is(errOverloaded), unavailable(errOverloaded.Error())},
	{"capacity", isExhausted, unavailable("the replica or the cluster has no capacity for another key")},
	{"no_owner", isAny, unavailable("no replica that owns the key can be reached" + seeLog)},
}

// classify chooses the response for an error.
func classify(err error) failure {
	i := slices.IndexFunc(failureRules, func(rule failureRule) bool { return rule.matches(err) })
	f := failureRules[i].describe(err)
	f.reason = failureRules[i].reason
	return f
}

func is(target error) func(error) bool {
	return func(err error) bool { return errors.Is(err, target) }
}

func hasType[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}

func lacksSpace(err error) bool { return errors.Is(err, errNoDatabase) && tenantdb.LacksSpace(err) }

func isExhausted(err error) bool { return lease.CodeOf(err) == lease.CodeExhausted }

func isAny(error) bool { return true }

func badGateway(errorType, message string) describeFunc {
	return func(error) failure {
		return failure{status: http.StatusBadGateway, errorType: errorType, message: message}
	}
}

func unavailable(message string) describeFunc {
	return func(error) failure {
		return failure{status: http.StatusServiceUnavailable, errorType: "destination_unavailable", message: message}
	}
}

func describeStart(err error) failure {
	start, _ := errors.AsType[app.StartError](err)
	return unavailable(cmp.Or(start.Hint, errStartFailed.Error()))(err)
}

func describeNotPlaced(err error) failure {
	notPlaced, _ := errors.AsType[notPlacedError](err)
	message := notPlacedMessage + notPlaced.message
	return failure{status: http.StatusBadGateway, errorType: "proxy_internal_error", message: message}
}

func describeBadRequest(err error) failure {
	return failure{status: http.StatusBadRequest, errorType: "http_request_error", message: err.Error()}
}

func describeLengthRequired(err error) failure {
	required, _ := errors.AsType[lengthRequiredError](err)
	return failure{status: http.StatusLengthRequired, errorType: "http_request_error", message: required.Error()}
}

func describeReserved(err error) failure {
	return failure{status: http.StatusNotFound, errorType: "http_request_denied", message: err.Error()}
}

func describeRefused(err error) failure {
	refused, _ := errors.AsType[refusedError](err)
	return failure{status: refused.status, errorType: "http_request_denied", message: refused.Error()}
}
