package devcluster

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/smallfile"
)

// Commands such as "leasenode dev restart" run in a process of their own, and must reach the "leasenode dev" that
// runs the cluster. That process listens on a "control port", and writes the address to the "control file" in the
// cluster's directory. This file has the server first, and then the client.

// controlServer serves [Restart], [Add] and [Advance] on a loopback port. Callers authenticate with
// a random token from the control file, which only its owner can read. Each connection carries one
// JSON request and response.
type controlServer struct {
	dir      *clusterDir
	cluster  *cluster
	token    string
	listener net.Listener
	stop     context.CancelFunc
	serving  sync.WaitGroup
}

// controlPoint is the content of the control file.
type controlPoint struct {
	PID     int    `json:"pid"`
	Address string `json:"address"`
	Token   string `json:"token"`
}

// controlRequest asks for one operation: exactly one field besides Token is set.
type controlRequest struct {
	Token   string `json:"token"`
	Restart string `json:"restart,omitempty"` // id of a node
	Add     bool   `json:"add,omitempty"`
	// Move moves the test clock, and Await waits until nodes have applied an instant, in ms.
	Move  *clockMove `json:"move,omitempty"`
	Await int64      `json:"await,omitempty"`
}

// Added describes a newly started node and the endpoints of its cluster.
type Added struct {
	ID        string   `json:"id"`
	PID       int      `json:"pid"`
	Endpoints []string `json:"endpoints"`
}

// controlReply has the started node for Restart and Add, the clock's new time for Move, or an error.
type controlReply struct {
	Added
	Target int64  `json:"target,omitempty"` // of the test clock, in ms
	Error  string `json:"error,omitempty"`
}

const (
	maxControlBytes    = 4096
	controlReadTimeout = 5 * time.Second
)

// RestartTimeout is a suitable timeout for [Restart]. It covers stopping a node, and waiting for the new process.
const RestartTimeout = stopTimeout + restartTimeout + 5*time.Second

// openControl listens and writes the control file. Requests wait in the listen backlog until start.
func openControl(dir *clusterDir, c *cluster) (*controlServer, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("open control port: %w", err)
	}
	s := &controlServer{dir: dir, cluster: c, token: rand.Text(), listener: listener, stop: func() {}}
	point := controlPoint{PID: os.Getpid(), Address: listener.Addr().String(), Token: s.token}
	if err := dir.write(controlFile, point); err != nil {
		return nil, errors.Join(err, listener.Close())
	}
	return s, nil
}

func (s *controlServer) start() {
	ctx, stop := context.WithCancel(context.Background())
	s.stop = stop
	s.serving.Go(func() { s.acceptLoop(ctx) })
}

// close removes the control file, cancels in-flight requests and waits for them.
func (s *controlServer) close() error {
	err := os.Remove(filepath.Join(s.dir.dir, controlFile))
	s.stop()
	err = errors.Join(err, s.listener.Close())
	s.serving.Wait()
	if err != nil {
		return fmt.Errorf("close control port: %w", err)
	}
	return nil
}

func (s *controlServer) acceptLoop(ctx context.Context) {
	for {
		conn, err := s.listener.Accept()
		if err != nil {
			return // closed; any other error only disables control requests
		}
		s.serving.Go(func() {
			unbind := context.AfterFunc(ctx, func() { _ = conn.Close() })
			defer unbind()
			defer func() { _ = conn.Close() }()

			reply := s.serve(ctx, conn)
			_ = json.NewEncoder(conn).Encode(reply) // it fails only if the caller has gone
		})
	}
}

// serve reads one request from conn, checks its token, and executes it.
func (s *controlServer) serve(ctx context.Context, conn net.Conn) controlReply {
	if err := conn.SetReadDeadline(time.Now().Add(controlReadTimeout)); err != nil {
		return controlReply{Error: err.Error()}
	}
	var request controlRequest
	if err := json.NewDecoder(io.LimitReader(conn, maxControlBytes)).Decode(&request); err != nil {
		return controlReply{Error: "invalid request: " + err.Error()}
	}
	if subtle.ConstantTimeCompare([]byte(request.Token), []byte(s.token)) != 1 {
		return controlReply{Error: "invalid token"}
	}
	if request.Move != nil || request.Await != 0 {
		return s.cluster.moveClock(ctx, request)
	}

	var r startReply
	var err error
	if request.Add {
		r, err = s.cluster.add(ctx)
	} else {
		r, err = s.cluster.restart(ctx, request.Restart)
	}
	if err != nil {
		return controlReply{Error: err.Error()}
	}
	return controlReply{ID: r.run.node.ID, PID: r.run.PID(), Endpoints: r.endpoints}
}

// Restart restarts a node of the cluster running in dir. It returns the new process ID once the
// node is healthy, or an [*UnavailableError] after timeout.
func Restart(ctx context.Context, dir, id string, timeout time.Duration) (pid int, err error) {
	reply, err := sendControl(ctx, dir, controlRequest{Restart: id}, timeout)
	return reply.PID, err
}

// Add starts an additional node for the cluster running in dir, and waits until it is pending. It
// returns an [*UnavailableError] after timeout.
func Add(ctx context.Context, dir string, timeout time.Duration) (Added, error) {
	reply, err := sendControl(ctx, dir, controlRequest{Add: true}, timeout)
	return reply.Added, err
}

// sendControl sends a request to the control server of dir.
func sendControl(ctx context.Context, dir string, request controlRequest, timeout time.Duration) (controlReply, error) {
	notRunning := fmt.Errorf(`no "leasenode dev" is running in %s: start it, or set --data-dir`, dir)
	text, err := smallfile.Read(filepath.Join(dir, controlFile))
	if errors.Is(err, os.ErrNotExist) {
		return controlReply{}, notRunning
	}
	if err != nil {
		return controlReply{}, fmt.Errorf("read control file: %w", err)
	}

	var point controlPoint
	if err := json.Unmarshal(text, &point); err != nil {
		return controlReply{}, fmt.Errorf("%s in %s is corrupt: %w", controlFile, dir, err)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	var dialer net.Dialer
	conn, err := dialer.DialContext(ctx, "tcp", point.Address)
	if err != nil {
		return controlReply{}, &UnavailableError{
			fmt.Errorf("%w (process %d is not responding: %w)", notRunning, point.PID, err),
		}
	}

	unbind := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer unbind()
	defer func() { _ = conn.Close() }()
	request.Token = point.Token
	reply, err := call(conn, request)
	if err != nil && ctx.Err() != nil {
		return controlReply{}, &UnavailableError{
			fmt.Errorf("dev in %s (process %d) did not respond within %v; the request may still complete, check its output",
				dir, point.PID, timeout),
		}
	}
	return reply, err
}

// call writes request to conn, and reads the reply.
func call(conn net.Conn, request controlRequest) (reply controlReply, err error) {
	if err := json.NewEncoder(conn).Encode(request); err != nil {
		return reply, &UnavailableError{fmt.Errorf("send request to dev: %w", err)}
	}
	if err := json.NewDecoder(conn).Decode(&reply); err != nil {
		return reply, &UnavailableError{
			fmt.Errorf("dev did not respond; the request may still complete, check its output: %w", err),
		}
	}
	if reply.Error != "" {
		return reply, errors.New(reply.Error)
	}
	return reply, nil
}
