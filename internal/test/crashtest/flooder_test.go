package crashtest_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file is the "flooder": a child process with which flood_linux_test.go overloads a cluster. It acquires
// floodKeys leases, and then sends one kind of request as fast as it can. [flooder.call] has the kinds, except for
// "connect", which floods the nodes with connections instead.

const (
	// floodEnv turns the test binary into a flooder. Its value is a floodSpec in JSON.
	floodEnv = "CRASHTEST_FLOOD"
	// A flood has floodConns connections to each node, and floodCalls calls in flight on each.
	floodConns, floodCalls = 16, 350
	// floodKeys is how many leases the flooder holds before it starts.
	floodKeys = 1000
	// addressConns is the value of the nodes' flag --client-connections.
	addressConns = 240
)

type floodSpec struct {
	Kind    string // what to flood with, such as "acquire"
	CertDir string
	Nodes   []proccluster.Node
	// Addresses is the number of source addresses of a flood without credentials, and otherwise 0.
	Addresses   int
	ForgedToken string
}

// flooder sends requests without pause or backoff.
type flooder struct {
	floodSpec
	tls        *tls.Config
	attributes map[string]string // for each acquire, to make it large
	batch      *leasepb.BatchRenewRequest
}

// runFlood floods until its input ends. It prints a line when it starts, and then the gRPC code
// of each result. The exit of the process ends its goroutines.
func runFlood(spec string) int {
	f := &flooder{attributes: map[string]string{"a": strings.Repeat("x", 4000)}}
	if err := f.start(spec); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	_, _ = io.Copy(io.Discard, os.Stdin)
	return 0
}

func printCode(err error) { fmt.Println(status.Code(err)) }

func tlsConfig(dir, identity string) (*tls.Config, error) {
	pair, pairErr := tls.LoadX509KeyPair(certs.Paths(dir, identity))
	ca, err := os.ReadFile(filepath.Join(dir, certs.CAFile))
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	config := &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: roots, ServerName: "127.0.0.1"}
	return config, errors.Join(pairErr, err)
}

func (f *flooder) start(spec string) (err error) {
	if err := json.Unmarshal([]byte(spec), &f.floodSpec); err != nil {
		return err
	}
	if f.Addresses > 0 {
		return f.floodAnonymously()
	}
	f.tls, err = tlsConfig(f.CertDir, "flooder")
	if err != nil {
		return err
	}
	f.batch, err = encodedFloodBatch()
	if err != nil {
		return err
	}

	var stubs []leasepb.LeaseServiceClient
	for i := range floodConns * len(f.Nodes) {
		conn, err := f.dial(f.Nodes[i%len(f.Nodes)].APIAddr)
		if err != nil {
			return err
		}
		stubs = append(stubs, leasepb.NewLeaseServiceClient(conn))
	}
	if err := f.acquireKeys(len(stubs)); err != nil {
		return err
	}

	fmt.Println("started")
	if f.Kind == "connect" {
		for _, n := range f.Nodes {
			f.connect(n)
		}
		return nil
	}
	repeat(floodCalls*len(stubs), func(i int) {
		stub := stubs[i%len(stubs)]
		caller := i / len(stubs)
		printCode(f.call(stub, caller))
	})
	return nil
}

// encodedFloodBatch returns a full batch of renewals that costs nothing to encode. It encodes the batch once, and keeps
// the bytes as the "unknown fields" of an empty message, which protobuf copies verbatim.
func encodedFloodBatch() (*leasepb.BatchRenewRequest, error) {
	batch := &leasepb.BatchRenewRequest{}
	for i := range lease.MaxBatchRenew {
		batch.Renewals = append(batch.Renewals, floodRenewal(2*i)) // half of these keys were never acquired
	}
	encoded, err := proto.Marshal(batch)
	if err != nil {
		return nil, err
	}
	batch.Reset()
	batch.ProtoReflect().SetUnknown(encoded)
	return batch, nil
}

// repeat starts n goroutines that call do with their index forever.
func repeat(n int, do func(i int)) {
	for i := range n {
		go func() {
			for {
				do(i)
			}
		}()
	}
}

// dial returns a connection on which the node has responded.
func (f *flooder) dial(addr string) (*grpc.ClientConn, error) {
	conn, err := grpc.NewClient(
		"passthrough:///"+addr,
		grpc.WithTransportCredentials(credentials.NewTLS(f.tls)),
		grpc.WithDefaultCallOptions(grpc.WaitForReady(f.Kind != "connect")),
	)
	if err != nil {
		return nil, err
	}
	_, err = healthpb.NewHealthClient(conn).Check(context.Background(), &healthpb.HealthCheckRequest{})
	if err != nil {
		_ = conn.Close()
		return nil, err
	}
	return conn, nil
}

func floodKey(i int) string { return fmt.Sprint("flooder/", i) }

// acquireKeys gives the flood leases to renew and wait for, and large pages to read.
// Unlike the flood, it uses a client that retries, so it survives an election.
func (f *flooder) acquireKeys(workers int) error {
	var endpoints []string
	for _, n := range f.Nodes {
		endpoints = append(endpoints, n.APIAddr)
	}
	cert, private := certs.Paths(f.CertDir, "flooder")
	store, err := client.Dial(endpoints, client.WithTLS(client.TLSFiles{
		Cert: cert,
		Key:  private,
		CA:   filepath.Join(f.CertDir, certs.CAFile),
	}))
	if err != nil {
		return err
	}
	defer store.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	errs := make([]error, workers)
	var done sync.WaitGroup
	for i := range workers {
		done.Go(func() {
			for key := i; key < floodKeys && errs[i] == nil; key += workers {
				_, errs[i] = store.Acquire(ctx, lease.AcquireRequest{
					Key:        string(floodKey(key)),
					Owner:      "holder",
					TTL:        time.Hour,
					Attributes: f.attributes,
				})
			}
		})
	}
	done.Wait()
	return errors.Join(errs...)
}

// floodRenewal returns a renewal that succeeds if key is below floodKeys. Higher keys were never acquired.
func floodRenewal(key int) *leasepb.RenewRequest {
	return &leasepb.RenewRequest{Key: floodKey(key), Owner: "holder", Epoch: 1, TtlMs: int32(time.Hour.Milliseconds())}
}

// call makes one call of the flood's kind. caller numbers the goroutines of a connection, and selects among the
// variants of that kind, such as stale and linearizable reads.
func (f *flooder) call(stub leasepb.LeaseServiceClient, caller int) (err error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	id := fmt.Sprint(rand.Int64())
	prefix := "flooder/"
	stale := caller%2 == 1
	acquire := &leasepb.AcquireRequest{
		Key:        floodKey(rand.Int()),
		Owner:      id,
		RequestId:  id,
		TtlMs:      1000,
		Attributes: f.attributes,
	}
	switch f.Kind {
	case "acquire":
		_, err = stub.Acquire(ctx, acquire)
	case "wait":
		// Odd callers claim to have waited for the maximum already, which moves them up in the queue. Two of every four
		// callers wait for a held key, and the others for a new one.
		acquire.WaitMs = int32(protocol.MaxPoll.Milliseconds())
		acquire.WaitedMs = int32(caller%2) * int32(lease.MaxWait.Milliseconds())
		acquire.TtlMs = protocol.PollsPerTTL * acquire.WaitMs // the shortest TTL that allows so long a poll
		if caller%4 < 2 {
			acquire.Key = floodKey(rand.N(floodKeys))
		}
		_, err = stub.Acquire(ctx, acquire)
	case "renew":
		_, err = stub.Renew(ctx, floodRenewal(rand.N(2*floodKeys)))
	case "batch":
		_, err = stub.BatchRenew(ctx, f.batch)
	case "list":
		_, err = stub.List(ctx, &leasepb.ListRequest{Prefix: prefix, PageSize: lease.MaxPageSize, Stale: stale})
	case "history":
		_, err = stub.History(ctx, &leasepb.HistoryRequest{Prefix: prefix, PageSize: lease.MaxPageSize, Stale: stale})
	case "watch":
		if caller == 0 { // one caller per connection produces the events that the others watch
			_, err = stub.Acquire(ctx, acquire)
			break
		}
		err = f.watch(ctx, stub, caller)
	}
	return err
}

// watch runs a watch until it fails. Every second caller starts with a listing, and every fifth never reads.
func (f *flooder) watch(ctx context.Context, stub leasepb.LeaseServiceClient, caller int) error {
	stream, err := stub.Watch(ctx, &leasepb.WatchRequest{Prefix: "flooder/", Sync: caller%2 == 0})
	if err == nil && caller%5 == 0 {
		<-stream.Context().Done()
	}
	for err == nil {
		_, err = stream.Recv()
		if err == nil {
			printCode(nil)
		}
	}
	return err
}

// connect floods the ports of a node with connections.
func (f *flooder) connect(n proccluster.Node) {
	repeat(16, func(int) { // opens connections continuously and never closes them
		_, err := f.dial(n.APIAddr)
		printCode(err)
	})
	repeat(16, func(int) { stall(n.APIAddr) })
	repeat(600, func(int) { stall(n.PeerAddr) })
}

// stall sends the first byte of a TLS handshake, and waits until the node closes the connection.
func stall(addr string) {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		time.Sleep(10 * time.Millisecond) // out of ports or file descriptors
		return
	}
	const tlsHandshakeRecord = 0x16
	_, _ = conn.Write([]byte{tlsHandshakeRecord})
	_, _ = io.Copy(io.Discard, conn)
	_ = conn.Close()
}
