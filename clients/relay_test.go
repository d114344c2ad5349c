//go:build unix

package clients_test

import (
	"bytes"
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/clustertest"
)

type direction int

const (
	requests direction = iota
	responses
)

// relay is a TCP proxy between a client library's driver program and a node. With it, a test can await or lose a
// message that contains some text, such as a key, which is plain text in both JSON and protobuf. The relay also
// replaces the node's address by its own in responses. Otherwise the client would discover the node, and bypass the
// relay.
type relay struct {
	cluster      *clustertest.Cluster
	addr, target string
	// generation is incremented to drop all data on the established connections.
	generation atomic.Int32

	mu         sync.Mutex
	seen       [2][]byte // by direction
	loseText   [2]string // by direction: the text that was passed to lose, or empty
	open, peak int       // connections
}

// startRelayed starts a driver that reaches the first node of cluster through a relay.
func (l language) startRelayed(t *testing.T, config driverConfig, cluster *clustertest.Cluster) (*driver, *relay) {
	t.Helper()
	r := &relay{cluster: cluster, addr: cluster.FreeAddr(), target: cluster.Nodes[0].APIAddr}
	// The addresses must be equally long, or replacing one would invalidate the message lengths.
	require.Equal(t, len(r.target), len(r.addr), "length of the relay's address")
	listener, err := net.Listen("tcp", r.addr)
	require.NoError(t, err)
	var running sync.WaitGroup
	t.Cleanup(func() { // after the driver has exited
		_ = listener.Close()
		running.Wait()
	})
	running.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			running.Go(func() { r.serve(conn) })
		}
	})
	config.endpoints = []string{r.addr}
	config.Relays = map[string]string{r.target: r.addr}
	return l.start(t, config), r
}

func (r *relay) serve(driver net.Conn) {
	defer driver.Close()
	node, err := net.Dial("tcp", r.target)
	if err != nil {
		return
	}
	r.count(1)
	defer r.count(-1)
	var both sync.WaitGroup
	both.Go(func() { r.forward(driver, requests, node) })
	both.Go(func() { r.forward(node, responses, driver) })
	both.Wait()
}

// forward copies one direction of a connection. Once the generation has changed, it discards the
// data but leaves the connection open, like a firewall that has forgotten it.
func (r *relay) forward(from net.Conn, d direction, to net.Conn) {
	defer to.Close()
	generation := r.generation.Load()
	for buffer := make([]byte, 64<<10); ; {
		n, err := from.Read(buffer)
		if err != nil || !r.passes(d, buffer[:n]) {
			return
		}
		if generation != r.generation.Load() {
			continue
		}
		if _, err := to.Write(bytes.ReplaceAll(buffer[:n], []byte(r.target), []byte(r.addr))); err != nil {
			return
		}
	}
}

// passes records data for await, and reports whether it may be forwarded.
func (r *relay) passes(d direction, data []byte) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.seen[d] = append(r.seen[d], data...)
	return r.loseText[d] == "" || !bytes.Contains(data, []byte(r.loseText[d]))
}

func (r *relay) count(delta int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.open += delta
	r.peak = max(r.peak, r.open)
}

func (r *relay) peakConnections() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.peak
}

// lose makes the relay close a connection instead of forwarding any message that contains text. An empty text ends
// that.
func (r *relay) lose(d direction, text string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.loseText[d] = text
	r.seen[d] = nil
}

func (r *relay) heal() {
	r.lose(requests, "")
	r.lose(responses, "")
}

// await waits until a message with text has arrived since the last call of lose.
func (r *relay) await(d direction, text string) {
	r.cluster.T.Helper()
	r.cluster.Eventually("the relay receives "+text, func(context.Context) bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return bytes.Contains(r.seen[d], []byte(text))
	})
}
