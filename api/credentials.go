package api

import (
	"context"
	"crypto/x509"
	"strings"
	"unicode"
	"unicode/utf8"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/server/access"
)

// This file finds out who is calling: from the connection's client certificate, or else from a bearer token.

// clientOf returns the credentials of a call.
func clientOf(ctx context.Context) access.Credentials {
	if conn := connOf(ctx); conn != nil && conn.certIdentity != "" {
		return access.Credentials{Certificate: conn.certIdentity}
	}
	for _, value := range metadata.ValueFromIncomingContext(ctx, "authorization") {
		if token, ok := bearerToken(value); ok {
			return access.Credentials{Token: token}
		}
	}
	return access.Credentials{}
}

// bearerToken returns the token in an Authorization header. The scheme's case does not matter (RFC 9110, 11.1).
func bearerToken(authorization string) (token string, ok bool) {
	scheme, token, ok := strings.Cut(authorization, " ")
	return strings.TrimLeft(token, " "), ok && strings.EqualFold(scheme, "Bearer")
}

// identityInHandshake returns the identity in the client's certificate, or "" if the client has sent none.
func identityInHandshake(info credentials.AuthInfo) string {
	secured, ok := info.(credentials.TLSInfo)
	if !ok || len(secured.State.PeerCertificates) == 0 {
		return ""
	}
	return identityOf(secured.State.PeerCertificates[0])
}

// identityOf returns the first URI of certificate, as in SPIFFE, or else its common name. It returns "", which
// matches no identity, for a common name that could impersonate a URI or an address, or that is not printable
// text.
func identityOf(certificate *x509.Certificate) string {
	if len(certificate.URIs) > 0 {
		return certificate.URIs[0].String()
	}
	name := certificate.Subject.CommonName
	impersonates := strings.Contains(name, "://") || !flow.IsIdentity(name)
	printable := utf8.ValidString(name) && !strings.ContainsFunc(name, unicode.IsControl)
	if impersonates || !printable {
		return ""
	}
	return name
}
