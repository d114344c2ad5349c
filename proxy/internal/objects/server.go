package objects

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

// Remote is a [Store] whose location leaves open which server has it.
type Remote interface {
	// Server returns the address that the store uses.
	Server() Server
	// Through returns the same location at another address, with the same credentials. It sends no request.
	Through(Server) Store
	// Lists reports whether a listing has an object. A server may show it to a Get sooner.
	Lists(ctx context.Context, name string) (bool, error)
}

// Server is an address of a server, with what a client needs to use it. One server can have several.
type Server struct {
	// URL has no user, password or query. It is empty for Amazon's default endpoint.
	URL       string `json:"url"`
	Region    string `json:"region"`
	PathStyle bool   `json:"path_style"`
}

// ID identifies the address. The region and the addressing style only say how to send requests to a URL.
func (s Server) ID() string {
	address := s.URL
	if address == "" {
		address = s.Region
	}
	return fmt.Sprintf("%.16x", sha256.Sum256([]byte(address)))
}

// String omits the URL's path, which can be a secret.
func (s Server) String() string {
	if s.URL == "" {
		return "Amazon S3 in " + s.Region
	}
	u, err := url.Parse(s.URL)
	if err != nil {
		return "an invalid URL"
	}
	return u.Scheme + "://" + u.Host
}

// IsLoopback reports whether the address can lead to another server on each host.
func (s Server) IsLoopback() bool {
	u, err := url.Parse(s.URL)
	return err == nil && (u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback())
}

func (s Server) isPlainHTTP() bool { return strings.HasPrefix(s.URL, "http:") }

// Server asks the client, which has applied the SDK's variables and profiles.
func (b *bucket) Server() Server {
	o := b.client.Options()
	s := Server{Region: o.Region, PathStyle: o.UsePathStyle}
	if o.BaseEndpoint == nil {
		return s
	}
	u, err := url.Parse(*o.BaseEndpoint)
	if err != nil { // every request fails too
		return Server{URL: ":"}
	}
	s.URL = u.Scheme + "://" + strings.ToLower(u.Host) + strings.TrimRight(u.EscapedPath(), "/")
	return s
}

func (b *bucket) Through(s Server) Store {
	other := *b
	other.client = s3.New(b.client.Options(), func(o *s3.Options) {
		o.BaseEndpoint, o.Region, o.UsePathStyle = nil, s.Region, s.PathStyle
		if s.URL != "" {
			o.BaseEndpoint = &s.URL
			// The SDK rejects these beside a URL.
			o.EndpointOptions.UseFIPSEndpoint = aws.FIPSEndpointStateDisabled
			o.EndpointOptions.UseDualStackEndpoint = aws.DualStackEndpointStateDisabled
		}
		if s.isPlainHTTP() && !b.Server().isPlainHTTP() {
			o.Credentials = withoutSessionToken{o.Credentials}
		}
	})
	return &other
}

// withoutSessionToken fails for temporary credentials. Their token is the only confidential part of a signed request.
type withoutSessionToken struct{ aws.CredentialsProvider }

func (p withoutSessionToken) Retrieve(ctx context.Context) (aws.Credentials, error) {
	current, err := p.CredentialsProvider.Retrieve(ctx)
	if err == nil && current.SessionToken != "" {
		return aws.Credentials{}, Permanent(errors.New("a request would reveal the session token, because the address lacks TLS"))
	}
	return current, err
}
