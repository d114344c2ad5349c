package node

import (
	"context"
	"errors"
	"net"
	"net/http"
	"strconv"
	"time"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/server/web"
	"github.com/leasenode/leasenode/internal/server/webui"
)

// webStopTimeout is how long clients have to read pending responses at shutdown.
const webStopTimeout = time.Second

// webServer serves the HTTP API and the web UI.
type webServer struct {
	*http.Server
	handler *web.Handler
}

// serveWeb starts the web server, with TLS if configured. The web UI's files and the API
// description need no authentication.
func (n *Node) serveWeb(gateway *api.Gateway) error {
	if n.listeners.web == nil {
		return nil
	}
	handler, err := web.New(web.Config{Calls: gateway, Origins: n.cfg.WebOrigins, Hosts: n.cfg.hosts(), Page: webui.New()})
	if err != nil {
		return err
	}
	listener := n.withTLS(gateway.Listener(n.listeners.web), "h2", "http/1.1")
	server := n.httpServer("web", handler)
	server.ConnContext = gateway.ConnContext
	n.web = &webServer{server, handler}
	n.wg.Go(func() { n.serveUntilStopped("web", func() error { return n.web.Serve(listener) }) })
	return nil
}

// advertisedWebAddr returns the listener's address, with a wildcard host replaced by the host of
// apiAddr.
func advertisedWebAddr(listener net.Listener, apiAddr string) string {
	if listener == nil {
		return ""
	}
	addr, ok := listener.Addr().(*net.TCPAddr)
	if !ok || !addr.IP.IsUnspecified() {
		return listener.Addr().String()
	}
	host, _, err := net.SplitHostPort(apiAddr)
	if err != nil {
		return "" // unreachable after Validate
	}
	return net.JoinHostPort(host, strconv.Itoa(addr.Port))
}

// close cancels all requests and waits for them to finish.
func (s *webServer) close() error {
	cut := time.AfterFunc(webStopTimeout, func() { _ = s.Close() }) // closed again below
	defer cut.Stop()
	s.handler.Close()
	ctx, cancel := context.WithTimeout(context.Background(), webStopTimeout/10)
	defer cancel()
	if err := s.Shutdown(ctx); err != nil && !errors.Is(err, context.DeadlineExceeded) {
		return errors.Join(err, s.Close())
	}
	return s.Close()
}
