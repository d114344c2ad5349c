package wire

import (
	"strings"
	"testing"

	"github.com/leasenode/leasenode/lease"
)

func TestTransportReasonOmitsWrappers(t *testing.T) {
	for message, want := range map[string]string{
		`connection error: desc = "transport: Error while dialing: dial tcp 127.0.0.1:7201: connect: connection refused"`:                "connection refused",
		`connection error: desc = "transport: Error while dialing: dial tcp [::1]:7201: connect: connection refused"`:                    "connection refused",
		`connection error: desc = "transport: Error while dialing: dial tcp: lookup n1.invalid: no such host"`:                           "lookup n1.invalid: no such host",
		`error reading from server: read tcp 127.0.0.1:40000->127.0.0.1:7201: read: connection reset by peer`:                            "connection reset by peer",
		`closing transport due to: connection error: desc = "error reading from server: EOF", received prior goaway: code: NO_ERROR`:     "EOF",
		`connection error: desc = "transport: Error while dialing: dial node \"n3\": dial tcp 127.0.0.1:1: connect: connection refused"`: "connection refused",
		`connection error: desc = "a \"quoted\" reason"`:                                                                                 `a "quoted" reason`,
		`connection error: desc = not quoted`:                         `connection error: desc = not quoted`,
		"context deadline exceeded":                                   "context deadline exceeded",
		`name resolver error: produced zero addresses, "so", it says`: `name resolver error: produced zero addresses, "so", it says`,
		"": "",
	} {
		if got := transportReason(message); got != want {
			t.Errorf("%s\ngot  %s\nwant %s", message, got, want)
		}
	}
}

// TLS also reports a certificate that is not yet valid as "expired".
func TestExpiredCertificateIsNotReportedMissing(t *testing.T) {
	got := transportText(
		lease.ErrUnavailable,
		Reads,
		"error reading server preface: remote error: tls: expired certificate",
	)
	if !strings.Contains(got, "(the client's certificate has expired, or the node's clock is wrong: ") {
		t.Errorf("transportText() = %q, want the expiry hint", got)
	}
}

func TestPrefaceErrorsNameTheLikelyMistake(t *testing.T) {
	for reason, want := range map[string]string{
		"http2: frame too large, note that the frame header looked like an HTTP/1.1 header": "metrics port",
		"connection reset by peer":                "peer port",
		"remote error: tls: certificate required": "requires a certificate",
	} {
		got := transportText(lease.ErrUnavailable, Reads, "error reading server preface: "+reason)
		if !strings.Contains(got, want) {
			t.Errorf("got %q, want the hint %q", got, want)
		}
	}
}

func TestHintsForTLSFailures(t *testing.T) {
	for why, want := range map[string]string{
		"error reading server preface: remote error: tls: bad certificate": "rejected the client's certificate",
		"credentials: cannot check peer: missing selected ALPN property":   "peer port",
		"broken pipe": "a certificate that the node accepts",
	} {
		if got := withHint(why); !strings.Contains(got, want) {
			t.Errorf("withHint() = %q, want it to contain %q", got, want)
		}
	}
}
