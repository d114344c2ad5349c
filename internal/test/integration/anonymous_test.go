package integration_test

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/require"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/node"
)

// Anyone who can reach a node's ports can send it requests, even without credentials. This file checks that such a
// connection cannot cost the node much memory or CPU time. TestAnonymousConnectionCostIsBounded sends each "attack", a
// kind of abusive request, to each "target", a protocol on a port, and attack.check measures the cost.

// The bounds for one connection in the first second of an attack. Allocations stand in for CPU time.
const (
	anonymousMemory      = 1 << 20
	anonymousAllocations = 150_000
)

// An attack repeats a request until it has sent 1,000 requests or 2 MiB.
type attack struct {
	headers    [][2]string
	body       []byte
	unfinished bool // the request never ends
	endless    bool // the request's HTTP/2 headers never end
	reads      bool // the attacker reads the responses
	everyRoute bool // try all routes; for an attack on the protocol itself, the first three suffice
	// then, if set, writes another frame after each HTTP/2 request.
	then func(f *http2.Framer, stream uint32) error
}

// attacks returns the attacks by name. Their bodies start with gRPC's five-byte prefix: a compression flag and a
// big-endian length.
func attacks() map[string]attack {
	empty := make([]byte, 5) // a gRPC message
	announce960KiB := []byte{0, 0, 15, 0, 0}
	truncatedGzip := []byte{1, 0, 0, 0, 2, 0x1f, 0x8b} // compressed, and has only gzip's two magic bytes
	var many [][2]string
	for i := range 400 {
		many = append(many, [2]string{fmt.Sprint("h", i), ""})
	}

	return map[string]attack{
		"many headers":  {unfinished: true, headers: many},
		"continuation":  {endless: true},
		"never reading": {everyRoute: true},
		"flood":         {reads: true},
		"forged token": {
			everyRoute: true,
			reads:      true,
			body:       empty,
			headers:    [][2]string{{"authorization", "Bearer a.forged.jwt"}},
		},
		"unread calls": {body: empty},
		"no body":      {unfinished: true},
		"large body": {
			everyRoute: true,
			unfinished: true,
			body:       append(announce960KiB, make([]byte, 60<<10)...),
		},
		"gzip": {
			reads:   true,
			body:    truncatedGzip,
			headers: [][2]string{{"grpc-encoding", "gzip"}, {"content-encoding", "gzip"}},
		},
		"header bomb": {
			unfinished: true,
			headers:    slices.Repeat([][2]string{{"cookie", strings.Repeat("x", 1000)}}, 15),
		},
		"huge headers": {headers: [][2]string{{"a", strings.Repeat("X", 9000)}, {"b", strings.Repeat("X", 9000)}}},
		"bad header":   {headers: [][2]string{{"connection", "keep-alive"}}},
		"ranges":       {reads: true, headers: [][2]string{{"range", "bytes=0-0" + strings.Repeat(",0-0", 250)}}},
		"rapid reset": {
			reads: true,
			then:  func(f *http2.Framer, id uint32) error { return f.WriteRSTStream(id, http2.ErrCodeCancel) },
		},
		"pings": {then: func(f *http2.Framer, _ uint32) error { return f.WritePing(false, [8]byte{}) }},
	}
}

type route struct{ method, path, contentType string }

// http1 encodes the attack as up to 1,000 pipelined HTTP/1.1 requests, of at most 2 MiB together.
func (a attack) http1(r route) []byte {
	request := fmt.Appendf(nil, "%s %s HTTP/1.1\r\nHost: 127.0.0.1\r\n", r.method, r.path)
	for _, h := range a.headers {
		request = fmt.Appendf(request, "%s: %s\r\n", h[0], h[1])
	}
	length := len(a.body)
	if a.unfinished {
		length = 1 << 30
	}
	request = fmt.Appendf(request, "Content-Length: %d\r\n\r\n%s", length, a.body)
	return bytes.Repeat(request, min(1000, 2<<20/len(request)))
}

// http2 encodes the attack as one HTTP/2 connection of up to 1,000 streams or about 2 MiB. Unless
// the attacker reads, its flow-control window is 0, so the node cannot send response bodies.
func (a attack) http2(r route) []byte {
	out := bytes.NewBufferString(http2.ClientPreface)
	block := &bytes.Buffer{}
	f := http2.NewFramer(out, nil)
	encoder := hpack.NewEncoder(block)
	window := uint32(0)
	if a.reads {
		window = 1 << 30
	}

	_ = f.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: window}) // a buffer cannot fail
	_ = f.WriteWindowUpdate(0, 1<<30)
	headers := append([][2]string{
		{":method", r.method},
		{":scheme", "https"},
		{":authority", "127.0.0.1"},
		{":path", r.path},
		{"content-type", r.contentType},
	}, a.headers...)

	for id := uint32(1); id < 2000 && out.Len() < 2<<20; id += 2 { // a client's streams have odd IDs
		for _, h := range headers {
			_ = encoder.WriteField(hpack.HeaderField{Name: h[0], Value: h[1]})
		}
		// A frame holds at most 16 KiB. Longer headers go on in a CONTINUATION frame.
		first := block.Next(16 << 10)
		_ = f.WriteHeaders(http2.HeadersFrameParam{
			StreamID:      id,
			BlockFragment: first,
			EndHeaders:    block.Len() == 0 && !a.endless,
			EndStream:     a.body == nil && !a.unfinished,
		})

		for a.endless && out.Len() < 1<<20 {
			_ = f.WriteContinuation(id, false, nil)
		}
		if block.Len() > 0 {
			_ = f.WriteContinuation(id, true, block.Next(block.Len()))
		}

		for part := range slices.Chunk(a.body, 16<<10) {
			_ = f.WriteData(id, !a.unfinished, part)
		}
		if a.then != nil {
			_ = a.then(f, id)
		}
	}
	return out.Bytes()
}

// routesIn returns the routes that pattern finds in a file of the repository.
func routesIn(t *testing.T, file, pattern string) (routes []route) {
	re := regexp.MustCompile(pattern)
	for _, m := range re.FindAllStringSubmatch(string(read(t, "../../../"+file)), -1) {
		routes = append(routes, route{
			method: strings.ToUpper(m[re.SubexpIndex("method")]),
			path:   m[re.SubexpIndex("path")],
		})
	}
	require.NotEmpty(t, routes, file)
	return routes
}

// muxPattern matches a route of an [http.ServeMux] in Go source.
const muxPattern = `"(?<method>GET|POST) (?<path>/[^"]*)"`

// webRoutes returns the routes of the HTTP API and the web UI. It reads them from the source, to include any new route.
func webRoutes(t *testing.T) []route {
	routes := slices.Concat(routesIn(t, "internal/server/web/handler.go", muxPattern),
		routesIn(t, "internal/server/web/lease.openapi.json", `"(?<path>/[^"]*)": \{\s*"(?<method>\w+)"`))
	files, err := os.ReadDir("../../../node/internal/webui/static")
	require.NoError(t, err)
	for _, file := range files {
		routes = append(routes, route{method: "GET", path: "/" + file.Name()})
	}
	return append(routes, route{method: "GET", path: "/unknown"}, route{method: "OPTIONS", path: "*"})
}

// grpcRoutes returns all linked methods, including health, reflection and some that no node serves.
func grpcRoutes() (routes []route) {
	protoregistry.GlobalFiles.RangeFiles(func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for j := range service.Methods().Len() {
				routes = append(routes, route{
					method:      "POST",
					path:        fmt.Sprintf("/%s/%s", service.FullName(), service.Methods().Get(j).Name()),
					contentType: "application/grpc",
				})
			}
		}
		return true
	})
	slices.SortFunc(routes, func(a, b route) int { return strings.Compare(a.path, b.path) })
	return routes
}

// pipeListener relays each connection through a [net.Pipe]. A read deadline of bufconn can fire after
// it was cleared, which ends HTTP/1 connections at random.
type pipeListener struct{ net.Listener }

func (l pipeListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	near, far := net.Pipe()
	relay := func(to, from net.Conn) { // synctest.Test waits for the goroutine to end
		_, _ = io.Copy(to, from)
		_ = to.Close()
		_ = from.Close()
	}
	go relay(conn, far)
	go relay(far, conn)
	return near, nil
}

// The addresses of a [pipeNode].
const (
	pipeAPI     = "127.0.0.1:1"
	pipePeer    = "127.0.0.1:2"
	pipeMetrics = "127.0.0.1:3"
)

// pipeNode is a node whose ports are in memory, so that it can run on the fake clock of a bubble.
// It uses TLS, and its policy accepts the token "secret".
type pipeNode struct {
	*node.Node
	t      *testing.T
	caFile string
	ports  map[string]*bufconn.Listener // by address
}

// startPipeNode starts a node, which the caller must close. configure may be nil.
func startPipeNode(t *testing.T, configure func(*node.Config, *node.Deps)) *pipeNode {
	t.Helper()
	files := newAuthority(t).files("n1", "127.0.0.1")
	cfg := node.Config{
		ID:          "n1",
		DataDir:     t.TempDir(),
		APIAddr:     pipeAPI,
		PeerAddr:    pipePeer,
		MetricsAddr: pipeMetrics,
		Cluster:     []node.Peer{{ID: "n1", Addr: pipePeer}},
		TLS:         files,
		PeerTLS:     files,
		Policy:      filepath.Join(t.TempDir(), "policy.yaml"),
	}
	tokenHash := sha256.Sum256([]byte("secret"))
	write(t, cfg.Policy, fmt.Appendf(nil, "%stokens: [{identity: operator, sha256: %x}]", policy, tokenHash))

	ports := map[string]*bufconn.Listener{}
	deps := node.SystemDeps(hclog.NewNullLogger())
	deps.Listen = func(addr string) (net.Listener, error) {
		ports[addr] = bufconn.Listen(16 << 10)
		return pipeListener{ports[addr]}, nil
	}
	if configure != nil {
		configure(&cfg, &deps)
	}

	n, err := node.Start(t.Context(), cfg, deps)
	require.NoError(t, err)
	return &pipeNode{Node: n, t: t, caFile: files.CA, ports: ports}
}

// dial connects to one of the node's addresses, without TLS.
func (n *pipeNode) dial(addr string) net.Conn {
	conn, err := n.ports[addr].Dial()
	require.NoError(n.t, err)
	return conn
}

// anonymousTLS returns the configuration of a client that trusts the node and has no certificate.
func (n *pipeNode) anonymousTLS() *tls.Config {
	config := clientTLS(n.t, tlsfiles.Files{CA: n.caFile})
	config.ServerName = "127.0.0.1"
	return config
}

// attackTarget is one protocol on one port of a node.
type attackTarget struct {
	addr    string
	alpn    []string // the protocols that the TLS handshake offers
	encode  func(attack, route) []byte
	routes  []route
	guarded route // a route that requires credentials; zero if there is none
}

func attackTargets(t *testing.T) []attackTarget {
	web := webRoutes(t)
	methods := grpcRoutes()
	listLeases := route{method: "GET", path: "/v1/leases"}
	both := []string{"h2", "http/1.1"}
	return []attackTarget{
		// The HTTP API, over HTTP/1.1 and HTTP/2.
		{addr: pipeAPI, alpn: []string{"http/1.1"}, encode: attack.http1, routes: web, guarded: listLeases},
		{addr: pipeAPI, alpn: both, encode: attack.http2, routes: web, guarded: listLeases},
		// gRPC, whether or not the client also offers HTTP/1.1.
		{addr: pipeAPI, alpn: []string{"h2"}, encode: attack.http2, routes: methods, guarded: methods[0]},
		{addr: pipeAPI, alpn: both, encode: attack.http2, routes: methods, guarded: methods[0]},
		{
			addr:    pipeMetrics,
			alpn:    both,
			encode:  attack.http1,
			routes:  routesIn(t, "node/http.go", muxPattern),
			guarded: route{method: "GET", path: "/debug/pprof/unknown"},
		},
		{addr: pipePeer, encode: attack.http2, routes: methods[:1]}, // the handshake fails
	}
}

// checkAuthenticatedBurst checks that the node does not slow down a client with a valid token.
// It borrows the attack type only to encode the burst.
func (n *pipeNode) checkAuthenticatedBurst(target attackTarget, config *tls.Config) {
	user := attack{
		headers: [][2]string{{"authorization", "Bearer secret"}, {"padding", strings.Repeat("X", 5000)}},
		reads:   true,
	}
	conn := tls.Client(n.dial(target.addr), config)
	began := time.Now()
	require.NoError(n.t, conn.Handshake())
	go func() { _, _ = io.Copy(io.Discard, conn) }() // synctest.Test waits for the goroutine to end
	_, err := conn.Write(target.encode(user, target.guarded))
	require.NoError(n.t, err)
	require.Less(n.t, time.Since(began), time.Second, "time for a burst with a token at %s %v",
		target.addr, target.alpn)
	_ = conn.NetConn().Close()
}

// unfinishedClientHello returns the first 48 KiB of a TLS ClientHello of 64 KiB.
func unfinishedClientHello() []byte {
	recordHeader := []byte{0x16, 3, 1, 0x40, 0} // a handshake record, TLS 1.0, 16 KiB
	helloHeader := []byte{1, 0, 0xff, 0xff}     // a ClientHello, 64 KiB
	padding := make([]byte, 16<<10-len(helloHeader))
	return bytes.Repeat(slices.Concat(recordHeader, helloHeader, padding), 3)
}

// A client without credentials tries every attack on every target. None may cost the node much memory or CPU time.
// The measurements cover the whole process, so the test must not be parallel.
func TestAnonymousConnectionCostIsBounded(t *testing.T) {
	testsize.Full(t, "measures the heap for every attack")
	synctest.Test(t, func(t *testing.T) {
		n := startPipeNode(t, nil)
		defer n.Close()

		for addr := range n.ports {
			attack{}.check(t, "unfinished TLS at "+addr, n.dial(addr), unfinishedClientHello())
		}

		for _, target := range attackTargets(t) {
			config := n.anonymousTLS()
			config.NextProtos = target.alpn
			if target.guarded != (route{}) {
				n.checkAuthenticatedBurst(target, config)
			}

			for name, a := range attacks() {
				for i, r := range target.routes {
					if i >= 3 && !a.everyRoute {
						break
					}
					a.check(
						t,
						fmt.Sprint(name, " at ", target.addr, r.path, target.alpn),
						tls.Client(n.dial(target.addr), config),
						target.encode(a, r),
					)
				}
			}
		}
	})
}

// check sends data on conn for a second, and checks how much memory and how many allocations that has cost the node.
// It then closes conn, and waits until the node's goroutines for it have ended.
func (a attack) check(t *testing.T, name string, conn net.Conn, data []byte) {
	measure := func() (m runtime.MemStats) {
		synctest.Wait()
		runtime.GC()
		runtime.GC() // a sync.Pool is empty only after two collections
		runtime.ReadMemStats(&m)
		return m
	}

	before := measure()
	goroutines := runtime.NumGoroutine()
	raw := conn
	if secured, ok := conn.(*tls.Conn); ok {
		require.NoError(t, secured.Handshake(), name)
		raw = secured.NetConn()
	}

	var attacker sync.WaitGroup
	attacker.Go(func() { _, _ = conn.Write(data) }) // the node may close the connection
	if a.reads {
		attacker.Go(func() { _, _ = io.Copy(io.Discard, raw) })
	}

	time.Sleep(time.Second)
	after := measure()
	runtime.KeepAlive(data)     // freeing it earlier would hide some of the node's memory
	const stackBytes = 16 << 10 // the actual size depends on the build and on earlier tests
	heapGrowth := int(after.HeapAlloc) - int(before.HeapAlloc)
	newGoroutines := runtime.NumGoroutine() - goroutines
	memory := heapGrowth + newGoroutines*stackBytes
	allocations := after.Mallocs - before.Mallocs
	if memory > anonymousMemory || allocations > anonymousAllocations {
		t.Errorf("%s: %d bytes and %d allocations, want at most %d and %d",
			name, memory, allocations, anonymousMemory, anonymousAllocations)
	}

	_ = raw.Close()
	attacker.Wait()
	for began := time.Now(); runtime.NumGoroutine() > goroutines && time.Since(began) < time.Minute; {
		time.Sleep(time.Second)
	}
}
