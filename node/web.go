package node

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/server/web"
	"github.com/leasenode/leasenode/node/internal/webui"
)

// webStopTimeout is how long clients have to read pending responses at shutdown.
const webStopTimeout = time.Second

// webServer serves the HTTP API and the web UI.
type webServer struct {
	*http.Server
	handler *web.Handler
}

// serveClients serves gRPC and HTTP on the API port. The web UI's files and the API description
// need no authentication.
func (n *Node) serveClients(public *api.PublicServer) error {
	gateway := public.Gateway
	handler, err := web.New(web.Config{Calls: gateway, Origins: n.cfg.WebOrigins, Hosts: n.cfg.hosts(), Page: webui.New()})
	if err != nil {
		return err
	}
	port := api.OpenPort(n.listeners.api, gateway, n.httpTLS("h2", "http/1.1")) // its servers close it
	server := n.httpServer("web", handler)
	server.ConnContext = gateway.ConnContext
	n.web = &webServer{server, handler}
	n.wg.Go(func() { n.serveUntilStopped("gRPC", func() error { return public.Serve(port.GRPC()) }) })
	n.wg.Go(func() { _ = server.Serve(port.HTTP()) }) // the gRPC server reports the port's errors
	return nil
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
