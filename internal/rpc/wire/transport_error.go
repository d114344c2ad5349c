package wire

import (
	"regexp"
	"strconv"
	"strings"
)

// transportError is the failure of a call that no leasenode server has answered.
type transportError struct {
	text   string
	causes []error // the error of package lease, that of the call, and that of its context
}

func (e *transportError) Error() string   { return e.text }
func (e *transportError) Unwrap() []error { return e.causes }

// transportText returns the text of such a failure: its meaning, and the reason in brackets.
func transportText(is error, effect Effect, message string) string {
	text := is.Error()
	if effect == Reads {
		text = "unavailable, retry" // that it was not done goes without saying
	}
	why := transportReason(message)
	if why == "" {
		return text
	}
	for _, mismatch := range []struct{ sign, hint string }{
		{"unknown certificate authority", "the node does not know the CA that signed the client's certificate"},
		{"signed by unknown authority", "the client does not know the CA that signed the node's certificate"},
		{"tls: expired certificate", "the client's certificate has expired, or the node's clock is wrong"},
		{"looked like an HTTP/1.1 header", "the endpoint responds with HTTP/1.1: use the node's --api-addr, not its web or metrics port"},
		{"does not look like a TLS handshake", "the node uses no TLS"},
		{"tls: certificate required", "the node requires a certificate"},
		// Both a peer port and a TLS port close the connection without a response.
		{"reading server preface", "the endpoint may be a peer port instead of the node's --api-addr, or the node may require TLS"},
	} {
		if strings.Contains(why, mismatch.sign) {
			why += "; " + mismatch.hint
			break
		}
	}
	return text + " (" + why + ")"
}

// quotedPrefix precedes the text of a transport, which follows as a quoted Go string. What
// comes after that string adds nothing.
const quotedPrefix = "connection error: desc = "

// layerPrefix is what gRPC, the dialers of this module and the system put before the reason of
// a failure. The address is among it, since the caller names it.
var layerPrefix = regexp.MustCompile(`^(transport: |[Ee]rror while dialing:? |dial node "[^"]*": |(dial|read|write) (tcp|unix)[46]?( [^ ]+)?: |connect: |read: |write: |closing transport due to: |error reading from server: )`)

// transportReason returns the reason in message, which is from gRPC.
func transportReason(message string) string {
	for {
		if rest, ok := strings.CutPrefix(message, quotedPrefix); ok {
			literal, err := strconv.QuotedPrefix(rest)
			inner, fault := strconv.Unquote(literal)
			if err != nil || fault != nil {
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
