package tenants

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

const (
	noisyPath = "/tenants/noisy/"
	volleys   = "volleys" // the flood that uses a [volleyConn]
)

// flood is one kind of hostile traffic.
type flood struct {
	name        string
	connections int
	protocol    string // as in ALPN
	// send uses a connection until it fails. The flood then opens another.
	send func(net.Conn)
}

func floods() []flood {
	longPath := strings.Repeat("/a", 3900)
	return []flood{
		{"requests", 3000, "http/1.1", sendRequests(func() string { return noisyPath })},
		{"paths", 3000, "http/1.1", sendRequests(func() string { return longPath })},
		{"keys", 3000, "http/1.1", sendRequests(func() string { return "/tenants/" + rand.Text() + "/" })},
		{"connections", 500, "http/1.1", sendMalformed},
		{"websockets", 1000, "http/1.1", sendMessages},
		{"pings", 1000, "h2", sendFrames(writePing)},
		{"resets", 200, "h2", sendFrames(writeReset)},
		{volleys, 200, "h2", sendFrames(writeReset)},
		{"bodies", 200, "h2", sendFrames(writeStalledUpload)},
	}
}

// FloodCommand is the first argument of a process that runs [Flood]. In the process that measures latency, the flood's
// goroutines would add to that.
const FloodCommand = "flood"

// Flood sends the named flood to a URL, until the process is killed.
func Flood(name, target string) error {
	address, err := url.Parse(target)
	if err != nil {
		return err
	}
	for _, f := range selectFloods(name) {
		for range f.connections {
			go f.connectLoop(address)
		}
	}
	select {}
}

func (f flood) connectLoop(target *url.URL) {
	for {
		conn, err := net.Dial("tcp", target.Host)
		if err != nil {
			time.Sleep(10 * time.Millisecond)
			continue
		}
		_ = conn.(*net.TCPConn).SetWriteBuffer(16 << 10) // or the floods would use up the kernel's memory for sockets
		if f.name == volleys {
			conn = volleyConn{conn}
		}
		if target.Scheme == "https" {
			conn = tls.Client(conn, &tls.Config{
				InsecureSkipVerify:          true,
				NextProtos:                  []string{f.protocol},
				DynamicRecordSizingDisabled: true,
			})
		}
		f.send(conn)
		_ = conn.Close()
	}
}

// volleyConn withholds the last byte of each large write, until all such connections send theirs.
type volleyConn struct{ net.Conn }

func (c volleyConn) Write(p []byte) (int, error) {
	const interval = 10 * time.Second
	if len(p) < 8<<10 {
		return c.Conn.Write(p)
	}
	n, err := c.Conn.Write(p[:len(p)-1])
	if err != nil {
		return n, err
	}
	time.Sleep(time.Until(time.Now().Truncate(interval).Add(interval)))
	last, err := c.Conn.Write(p[n:])
	return n + last, err
}

// sendRequests ignores Retry-After.
func sendRequests(path func() string) func(net.Conn) {
	return func(conn net.Conn) {
		reader := bufio.NewReader(conn)
		for {
			fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: a\r\n\r\n", path())
			response, err := http.ReadResponse(reader, nil)
			if err != nil {
				return
			}
			_ = response.Body.Close() // reads the rest
		}
	}
}

// sendMalformed makes the server close the connection without calling its handler.
func sendMalformed(conn net.Conn) {
	fmt.Fprint(conn, "this is not an HTTP request\r\n\r\n")
	_, _ = io.Copy(io.Discard, conn)
}

func sendMessages(conn net.Conn) {
	fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
		"Sec-WebSocket-Key: a\r\n\r\n", noisyPath)
	const emptyMessage = "\x82\x80mask"
	reply := make([]byte, 1024)
	for {
		if _, err := conn.Read(reply); err != nil {
			return
		}
		fmt.Fprint(conn, emptyMessage)
	}
}

// frameWriter encodes the HTTP/2 frames of one connection. It writes to memory, which cannot fail.
type frameWriter struct {
	*http2.Framer
	block   bytes.Buffer
	encoder *hpack.Encoder
	stream  uint32
}

// sendFrames writes as fast as the server reads, and discards what that sends.
func sendFrames(write func(*frameWriter)) func(net.Conn) {
	return func(conn net.Conn) {
		discarded := make(chan struct{})
		go func() {
			defer close(discarded)
			_, _ = io.Copy(io.Discard, conn)
			_ = conn.Close()
		}()
		defer func() { <-discarded }()

		batch := bytes.NewBufferString(http2.ClientPreface)
		w := &frameWriter{Framer: http2.NewFramer(batch, nil), stream: 1}
		w.encoder = hpack.NewEncoder(&w.block)
		_ = w.WriteSettings()
		for {
			for ; batch.Len() < 15<<10; w.stream += 2 {
				write(w)
			}
			if _, err := batch.WriteTo(conn); err != nil {
				return
			}
		}
	}
}

// writePost begins a request that announces a body. Compression reduces a repeated path to one byte.
func (w *frameWriter) writePost(path string) {
	w.block.Reset()
	for _, field := range [][2]string{
		{":method", "POST"}, {":scheme", "http"}, {":authority", "a"}, {":path", path}, {"content-length", "65536"},
	} {
		_ = w.encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]})
	}
	_ = w.WriteHeaders(http2.HeadersFrameParam{StreamID: w.stream, BlockFragment: w.block.Bytes(), EndHeaders: true})
}

func writePing(w *frameWriter) { _ = w.WritePing(false, [8]byte{}) }

func writeReset(w *frameWriter) {
	w.writePost(noisyPath + strings.Repeat("a/", 1500))
	_ = w.WriteRSTStream(w.stream, http2.ErrCodeCancel)
}

func writeStalledUpload(w *frameWriter) { w.writePost(noisyPath) }
