package api

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"time"
)

// maxHelloBytes limits what a [Port] reads from a connection to choose its server.
const maxHelloBytes = 16 << 10

// Port divides the connections of the API port between the gRPC server and the HTTP server. It accepts each
// connection, reads its first bytes to learn the protocol, and passes it to the listener of one server.
//
// The choice is made once per connection, so it adds no work to a request. A connection that sends nothing
// reaches neither server, and so costs none of their buffers.
type Port struct {
	listener   net.Listener
	gateway    *Gateway
	httpTLS    *tls.Config
	grpc, http chan accepted // to the Accept of each server
	ctx        context.Context
	stop       context.CancelFunc
	wg         sync.WaitGroup
}

// accepted is a result of [net.Listener.Accept].
type accepted struct {
	conn net.Conn
	err  error
}

// OpenPort accepts connections from ln until [Port.Close]. httpTLS secures the HTTP connections; it
// is nil on a node without TLS.
func OpenPort(ln net.Listener, gateway *Gateway, httpTLS *tls.Config) *Port {
	p := &Port{listener: ln, gateway: gateway, httpTLS: httpTLS, grpc: make(chan accepted), http: make(chan accepted)}
	p.ctx, p.stop = context.WithCancel(context.Background())
	p.wg.Go(p.acceptLoop)
	return p
}

// GRPC returns the listener for the [PublicServer]. Closing it closes the port.
func (p *Port) GRPC() net.Listener { return portListener{p, p.grpc} }

// HTTP returns the listener for the HTTP server. Closing it closes the port.
func (p *Port) HTTP() net.Listener { return portListener{p, p.http} }

// Close closes the listener and the connections that no server has accepted. It is idempotent.
func (p *Port) Close() error {
	p.stop()
	defer p.wg.Wait()
	if err := p.listener.Close(); !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}

func (p *Port) acceptLoop() {
	for p.ctx.Err() == nil {
		conn, err := p.listener.Accept()
		if err != nil {
			p.deliver(p.grpc, accepted{err: err}) // gRPC backs off or fails, depending on the error
			continue
		}
		p.wg.Go(func() { p.route(conn) })
	}
}

// route reads the first bytes of a new connection, and hands it to the server for its protocol.
func (p *Port) route(raw net.Conn) {
	stop := context.AfterFunc(p.ctx, func() { _ = raw.Close() })
	defer stop()
	_ = raw.SetDeadline(time.Now().Add(connectTimeout)) // a closed connection fails again on use

	// Record what is read, because the chosen server must read it again.
	var first bytes.Buffer
	recording := io.TeeReader(io.LimitReader(raw, maxHelloBytes), &first)
	isHTTP, err := sniffHTTP(readOnlyConn{Conn: raw, reader: recording})
	if err != nil {
		_ = raw.Close()
		return
	}

	p.gateway.shared.warnOfTLSMismatch(raw, first.Bytes()[0])
	peeked := &peekedConn{raw, first.Bytes()}
	conn := net.Conn(peeked)
	server := p.grpc
	if isHTTP {
		conn = p.gateway.open(peeked, p.httpTLS)
		server = p.http
	}

	_ = raw.SetDeadline(time.Time{}) // each server sets its own
	delivered := p.deliver(server, accepted{conn: conn})
	if !delivered {
		_ = raw.Close() // first, so that TLS cannot block on its closing alert
		_ = conn.Close()
	}
}

// deliver waits until server accepts a. It reports false if the port is closed first.
func (p *Port) deliver(server chan<- accepted, a accepted) bool {
	select {
	case server <- a:
		return true
	case <-p.ctx.Done():
		return false
	}
}

// tlsRecord is the first byte of a TLS connection.
const tlsRecord = 0x16

// sniffHTTP reports whether conn belongs to the HTTP server.
//
// Without TLS, that is so if it starts with an HTTP/1 method. With TLS, the protocols that the client offers in
// its ClientHello decide. A gRPC client offers only "h2", while a browser offers "h2" and "http/1.1". Both end
// up with HTTP/2, so the negotiated protocol would not tell them apart. Forcing browsers to HTTP/1 would limit
// them to six requests at once.
//
// A reverse proxy may offer both protocols and then send gRPC calls. [Gateway.serveGRPC] handles those.
func sniffHTTP(conn readOnlyConn) (bool, error) {
	start := make([]byte, 3)
	if _, err := io.ReadFull(conn, start); err != nil {
		return false, err
	}
	if start[0] != tlsRecord {
		methodPrefixes := []string{"GET", "HEA", "POS", "PUT", "PAT", "DEL", "OPT"}
		return slices.Contains(methodPrefixes, string(start)), nil
	}
	offered, err := readOfferedProtocols(&peekedConn{conn, start})
	if err != nil {
		return false, err
	}
	return slices.Contains(offered, "http/1.1") || !slices.Contains(offered, "h2"), nil
}

// readOfferedProtocols returns the application protocols in the ClientHello of conn. Package tls
// exports no parser for it, so this starts a handshake and aborts it after that message.
func readOfferedProtocols(conn net.Conn) ([]string, error) {
	var offered []string
	errAbort := errors.New("parsed the ClientHello")
	config := &tls.Config{
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			offered = hello.SupportedProtos
			return nil, errAbort
		},
	}
	err := tls.Server(conn, config).HandshakeContext(context.Background())
	if !errors.Is(err, errAbort) {
		return nil, err
	}
	return offered, nil
}

// readOnlyConn reads from reader and discards writes, such as the alert of an abandoned handshake.
type readOnlyConn struct {
	net.Conn
	reader io.Reader
}

func (c readOnlyConn) Read(b []byte) (int, error) { return c.reader.Read(b) }
func (readOnlyConn) Write(b []byte) (int, error)  { return len(b), nil }

// peekedConn replays the bytes that were already read from a connection.
type peekedConn struct {
	net.Conn
	first []byte
}

func (c *peekedConn) Read(b []byte) (int, error) {
	if c.first == nil {
		return c.Conn.Read(b)
	}
	n := copy(b, c.first)
	c.first = c.first[n:]
	if len(c.first) == 0 {
		c.first = nil // frees the buffer
	}
	return n, nil
}

// NetConn returns the wrapped connection, for connlimit.Of.
func (c *peekedConn) NetConn() net.Conn { return c.Conn }

// portListener yields the connections of one server.
type portListener struct {
	*Port
	conns <-chan accepted
}

func (l portListener) Addr() net.Addr { return l.listener.Addr() }

func (l portListener) Accept() (net.Conn, error) {
	select {
	case a := <-l.conns:
		return a.conn, a.err
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}
