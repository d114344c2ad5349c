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

const (
	// webHeaderBytes is enough for the longest valid URL.
	webHeaderBytes = 16 << 10
	// webStopTimeout is how long clients may take to read the last answers of a node that stops.
	webStopTimeout = time.Second
)

// webServer serves the HTTP interface.
type webServer struct {
	*http.Server
	handler *web.Handler
}

// serveWeb serves the HTTP interface, with the certificate for clients if the node has one. Who has
// none is told so by each call, but gets the page and the description of the interface.
func (n *Node) serveWeb(gateway *api.Gateway) error {
	if n.listeners.web == nil {
		return nil
	}
	handler, err := web.New(web.Config{Calls: gateway, Origins: n.cfg.WebOrigins, Hosts: n.cfg.hosts(), Page: webui.New()})
	if err != nil {
		return err
	}
	listener := n.secured(gateway.Listener(n.listeners.web), "h2", "http/1.1")
	server := n.httpServer("web", handler)
	server.MaxHeaderBytes, server.ConnContext = webHeaderBytes, gateway.ConnContext
	n.web = &webServer{server, handler}
	n.joined.Go(func() { n.serveUntilStopped("web", func() error { return n.web.Serve(listener) }) })
	return nil
}

// toldWebAddr returns where clients reach the HTTP interface that listens at an address: at the host of
// apiAddr, unless it listens at one host only.
func toldWebAddr(listener net.Listener, apiAddr string) string {
	if listener == nil {
		return ""
	}
	addr, ok := listener.Addr().(*net.TCPAddr)
	if !ok || !addr.IP.IsUnspecified() {
		return listener.Addr().String()
	}
	host, _, err := net.SplitHostPort(apiAddr)
	if err != nil {
		return "" // Validate has refused it
	}
	return net.JoinHostPort(host, strconv.Itoa(addr.Port))
}

// close ends all requests, and returns when none is in progress.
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
