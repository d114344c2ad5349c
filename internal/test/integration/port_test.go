package integration_test

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/leasenode/leasenode/api/leasepb"
)

func TestAPIPortServesEveryProtocolWithTLS(t *testing.T) {
	t.Parallel()
	a := newAuthority(t)
	c := secureCluster(t, a, 1)
	c.startAll()
	files := a.files("worker")
	for _, tc := range []struct {
		scheme string
		offer  []string
		want   string
	}{
		{"https", nil, "HTTP/1.1 200"},
		{"https", []string{"http/1.1"}, "HTTP/1.1 200"},
		{"https", []string{"h2", "http/1.1"}, "HTTP/2.0 200"},
		{"http", nil, "HTTP request to an HTTPS server"},
	} {
		transport := &http.Transport{TLSClientConfig: clientTLS(t, files), ForceAttemptHTTP2: len(tc.offer) > 1, DisableKeepAlives: true}
		transport.TLSClientConfig.NextProtos = tc.offer
		response, err := (&http.Client{Transport: transport}).Get(tc.scheme + "://" + c.APIs[0] + "/v1/status")
		if err != nil {
			t.Fatalf("%+v: %v", tc, err)
		}
		body, _ := io.ReadAll(response.Body)
		_ = response.Body.Close()
		if got := response.Proto + " " + response.Status + string(body); !strings.Contains(got, tc.want) {
			t.Errorf("%+v: got %s", tc, got)
		}
	}
	call := func(offer ...string) error {
		config := clientTLS(t, files)
		config.NextProtos = offer
		conn, err := grpc.NewClient(c.APIs[0], grpc.WithTransportCredentials(credentials.NewTLS(config)))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_, err = leasepb.NewClusterServiceClient(conn).Status(t.Context(), &leasepb.StatusRequest{})
		return err
	}
	if err := call("grpc-exp", "h2"); err != nil {
		t.Errorf("gRPC: %v", err)
	}
	if err := call("h2", "http/1.1"); err == nil || !strings.Contains(err.Error(), "h2 only") {
		t.Errorf("gRPC that also offers HTTP/1.1: got %v, want the remedy", err)
	}
}
