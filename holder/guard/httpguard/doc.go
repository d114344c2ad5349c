// Package httpguard enforces fencing tokens in an HTTP service. Clients hold the leases and send
// their tokens in headers.
//
// A client calls [SetToken] on each request and [ErrorOf] on the response. Each handler of the
// service extracts the token with [TokenOf], verifies its key with [guard.Token.ValidateFor], checks
// and records it as part of the read or write (see package sqlguard), and reports rejections with
// [WriteError]. If a read recorded nothing, a former owner could still change what was read.
//
// A token is not a credential: anyone who can read the key knows its epoch. Authenticate clients
// separately.
package httpguard
