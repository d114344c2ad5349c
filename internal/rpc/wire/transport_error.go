package wire

import (
	"errors"
	"regexp"
	"strconv"
	"strings"
)

// This file turns gRPC's connection errors into messages that help a user. gRPC reports their causes only as
// text, so the functions here match strings. For example, [FromCall] turns this error of a read:
//
//	connection error: desc = "transport: Error while dialing: dial tcp 10.0.0.1:7201: connect: connection refused"
//
// into this:
//
//	unavailable, retry (connection refused)

// transportError is the error of a call that received no response from a leasenode server.
type transportError struct {
	text   string
	causes []error // the lease error, the gRPC error and the context error
}

func (e *transportError) Error() string   { return e.text }
func (e *transportError) Unwrap() []error { return e.causes }

// http1Sign is part of gRPC's error for an endpoint that responds with HTTP/1.
const http1Sign = "looked like an HTTP/1.1 header"

// noClusterSign matches gRPC's errors for an endpoint that refuses connections, closes them before it has responded,
// or speaks HTTP/1. A slow endpoint must not match.
var noClusterSign = regexp.MustCompile(`connection refused|actively refused|` + http1Sign +
	`|reading server preface: .*remote error: tls|` + closedSign.String())

// closedSign matches gRPC's errors for an endpoint that closes a connection without giving a reason.
var closedSign = regexp.MustCompile(`reading server preface: .*(EOF|connection reset)`)

// IsNoCluster reports whether the error of a gRPC call shows that no usable cluster runs at the address: it refuses
// connections, closes them without a response, is not a gRPC port, or has a node that is not initialized.
func IsNoCluster(err error) bool {
	err = FromCall(err, Reads)
	transport, ok := errors.AsType[*transportError](err)
	if !ok {
		return errors.Is(err, ErrUninitialized)
	}
	return noClusterSign.MatchString(errors.Join(transport.causes...).Error())
}

// IsClosedByPeer reports whether the error of a gRPC call shows that the endpoint has closed the connection before any
// response.
func IsClosedByPeer(err error) bool {
	transport, ok := errors.AsType[*transportError](FromCall(err, Reads))
	return ok && closedSign.MatchString(errors.Join(transport.causes...).Error())
}

// transportText returns the text of a transportError. meaning is [lease.ErrUnavailable] or
// [lease.ErrOutcomeUnknown], and message is the text of gRPC's error.
func transportText(meaning error, effect Effect, message string) string {
	text := meaning.Error()
	if effect == Reads {
		text = "unavailable, retry" // a read has no effect to report
	}

	why := transportReason(message)
	if why == "" {
		return text
	}
	if strings.Contains(why, http1Sign) { // the rest describes HTTP/2 frames
		return text + " (this is an HTTP port, such as a node's metrics port)"
	}

	if _, httpStatus, ok := strings.Cut(message, HTTPStatusPrefix); ok {
		httpStatus, _, _ = strings.Cut(httpStatus, ";") // the rest describes the error page
		return text + " (a proxy or web server responded with status " + httpStatus + ")"
	}
	return text + " (" + withHint(why) + ")"
}

// Hint returns the likely misconfiguration that the text of err, from [FromCall], names, or "".
func Hint(err error) string {
	if transport, ok := errors.AsType[*transportError](err); ok {
		return hintFor(errors.Join(transport.causes...).Error())
	}
	return ""
}

// withHint puts the likely misconfiguration before the text of a connection error, if it knows one.
func withHint(why string) string {
	why, _, _ = strings.Cut(why, ". If you upgraded") // gRPC's advice is for its own users
	if hint := hintFor(why); hint != "" {
		return hint + ": " + why
	}
	return why
}

func hintFor(why string) string {
	mismatches := []struct{ sign, hint string }{
		{"unknown certificate authority", "the node does not trust the CA that signed the client's certificate"},
		{"signed by unknown authority", "the client does not trust the CA that signed the node's certificate"},
		{"tls: expired certificate", "the client's certificate has expired, or the node's clock is wrong"},
		{"does not look like a TLS handshake", "the node does not use TLS, or this is its peer port"},
		{"tls: certificate required", "the node requires a certificate"},
		{"tls: bad certificate", "the node has rejected the client's certificate"},
		// A node that rejects a certificate closes the connection, often before the client has read why.
		{"broken pipe", "the node may require TLS, with a certificate that the node accepts (--tls-cert)"},
		{"missing selected ALPN property", "the endpoint may be a peer port or a proxy instead of the node's --api-addr"},
		// Both a peer port and a TLS port close the connection without a response.
		{
			"reading server preface",
			"the node may require TLS (--tls-cert, --tls-key and --tls-ca), or this may be its peer port",
		},
	}
	for _, mismatch := range mismatches {
		if strings.Contains(why, mismatch.sign) {
			return mismatch.hint
		}
	}
	return ""
}

// HTTPStatusPrefix precedes the HTTP status in gRPC's error about a plain HTTP response. The text is the only
// source of that status, because gRPC maps several, such as 429 and 502, to the same code.
const HTTPStatusPrefix = "unexpected HTTP status code received from server: "

// quotedPrefix precedes a transport error, quoted as a Go string. Any text after that string is
// redundant.
const quotedPrefix = "connection error: desc = "

// layerPrefix matches the prefixes that gRPC, our dialers and the OS add to an error. It includes
// the address, which the caller reports itself.
var layerPrefix = regexp.MustCompile(`^(` + strings.Join([]string{
	`transport: `,
	`[Ee]rror while dialing:? `,
	`dial node "[^"]*": `,
	`(dial|read|write) (tcp|unix)[46]?( [^ ]+)?: `,
	`connect: `,
	`read: `,
	`write: `,
	`closing transport due to: `,
	`error reading from server: `,
}, "|") + `)`)

// transportReason extracts the root cause from a gRPC error message.
func transportReason(message string) string {
	for {
		if rest, ok := strings.CutPrefix(message, quotedPrefix); ok {
			literal, err := strconv.QuotedPrefix(rest)
			inner, unquoteErr := strconv.Unquote(literal)
			if err != nil || unquoteErr != nil {
				return message
			}
			message = inner
			continue
		}

		layer := layerPrefix.FindString(message)
		if layer == "" {
			return message
		}
		message = message[len(layer):]
	}
}
