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
)

// controlServer serves [Restart], [Add] and [Advance] on a loopback port. The control file has the address and a
// random token; only its owner can read it, and who can read it may use the server. A
// connection carries one request and one reply, both JSON.
type controlServer struct {
	dir      *dir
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

type controlRequest struct {
	Token   string `json:"token"`
	Restart string `json:"restart,omitempty"` // id of a node
	Add     bool   `json:"add,omitempty"`
	// Move moves the test clock, and Await waits until nodes have applied an instant, in ms.
	Move  *clockMove `json:"move,omitempty"`
	Await int64      `json:"await,omitempty"`
}

// Added is a node that was started, and how to reach its cluster.
type Added struct {
	ID        string   `json:"id"`
	PID       int      `json:"pid"`
	Endpoints []string `json:"endpoints"`
}

type controlReply struct {
	Added
	Target int64  `json:"target,omitempty"` // of the test clock, in ms
	Error  string `json:"error,omitempty"`
}

const (
	maxControlBytes    = 4096
	controlReadTimeout = 5 * time.Second
)

// RestartTimeout is enough for [Restart]: it stops a node, starts it, and waits for it.
const RestartTimeout = stopTimeout + restartTimeout + 5*time.Second

func openControl(f *dir, c *cluster) (*controlServer, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("listen for dev restart: %w", err)
	}
	ctx, stop := context.WithCancel(context.Background())
	s := &controlServer{dir: f, cluster: c, token: rand.Text(), listener: listener, stop: stop}
	point := controlPoint{PID: os.Getpid(), Address: listener.Addr().String(), Token: s.token}
	if err := f.write(controlFile, point); err != nil {
		stop()
		return nil, errors.Join(err, listener.Close())
	}
	s.serving.Go(func() { s.acceptLoop(ctx) })
	return s, nil
}

// close removes the control file, cancels the requests in progress, and returns when their
// goroutines have ended.
func (s *controlServer) close() error {
	err := os.Remove(filepath.Join(s.dir.dir, controlFile))
	s.stop()
	err = errors.Join(err, s.listener.Close())
	s.serving.Wait()
	if err != nil {
		return fmt.Errorf("stop listening for dev restart: %w", err)
	}
	return nil
}

func (s *controlServer) acceptLoop(ctx context.Context) {
	for {
		conn, err := s.listener.Accept()
		if err != nil {
			return // closed; after another error, only restarts are missing
		}
		s.serving.Go(func() {
			defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
			defer func() { _ = conn.Close() }()
			// If the reply cannot be written, the caller has gone.
			_ = json.NewEncoder(conn).Encode(s.serve(ctx, conn))
		})
	}
}

func (s *controlServer) serve(ctx context.Context, conn net.Conn) controlReply {
	if err := conn.SetReadDeadline(time.Now().Add(controlReadTimeout)); err != nil {
		return controlReply{Error: err.Error()}
	}
	var request controlRequest
	if err := json.NewDecoder(io.LimitReader(conn, maxControlBytes)).Decode(&request); err != nil {
		return controlReply{Error: "the request cannot be read: " + err.Error()}
	}
	if subtle.ConstantTimeCompare([]byte(request.Token), []byte(s.token)) != 1 {
		return controlReply{Error: "the token is wrong"}
	}
	if request.Move != nil || request.Await != 0 {
		return s.cluster.moveClock(ctx, request)
	}
	startNode := func() (startReply, error) { return s.cluster.restart(ctx, request.Restart) }
	if request.Add {
		startNode = func() (startReply, error) { return s.cluster.add(ctx) }
	}
	r, err := startNode()
	if err != nil {
		return controlReply{Error: err.Error()}
	}
	return controlReply{Added: Added{ID: r.run.node.ID, PID: r.run.PID(), Endpoints: r.endpoints}}
}

// Restart has the [Run] whose folder is dir, in another process, restart a node. It returns
// the new process id when the node is healthy, and an *[UnavailableError] after timeout.
func Restart(ctx context.Context, dir, id string, timeout time.Duration) (pid int, err error) {
	reply, err := ask(ctx, dir, controlRequest{Restart: id}, timeout)
	return reply.PID, err
}

// Add has the [Run] whose folder is dir, in another process, start one more node. It returns
// when the node has asked to join the cluster, and an *[UnavailableError] after timeout.
func Add(ctx context.Context, dir string, timeout time.Duration) (Added, error) {
	reply, err := ask(ctx, dir, controlRequest{Add: true}, timeout)
	return reply.Added, err
}

// ask sends a request to the running dev.
func ask(ctx context.Context, dir string, request controlRequest, timeout time.Duration) (controlReply, error) {
	notRunning := fmt.Errorf(`no "leasenode dev" runs in %s: start it there, or name its folder with --data-dir`, dir)
	text, err := os.ReadFile(filepath.Join(dir, controlFile))
	if errors.Is(err, os.ErrNotExist) {
		return controlReply{}, notRunning
	}
	if err != nil {
		return controlReply{}, fmt.Errorf("find the running dev: %w", err)
	}
	var point controlPoint
	if err := json.Unmarshal(text, &point); err != nil {
		return controlReply{}, fmt.Errorf("%s in %s is damaged: %w", controlFile, dir, err)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var dialer net.Dialer
	conn, err := dialer.DialContext(ctx, "tcp", point.Address)
	if err != nil {
		return controlReply{}, &UnavailableError{fmt.Errorf("%w (the last one, process %d, does not answer: %w)", notRunning, point.PID, err)}
	}
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	defer func() { _ = conn.Close() }()
	request.Token = point.Token
	reply, err := call(conn, request)
	if err != nil && ctx.Err() != nil {
		return controlReply{}, &UnavailableError{fmt.Errorf("the dev that runs in %s (process %d) did not answer within %v, and may still do it; see its output", dir, point.PID, timeout)}
	}
	return reply, err
}

func call(conn net.Conn, request controlRequest) (reply controlReply, err error) {
	if err := json.NewEncoder(conn).Encode(request); err != nil {
		return reply, &UnavailableError{fmt.Errorf("call the running dev: %w", err)}
	}
	if err := json.NewDecoder(conn).Decode(&reply); err != nil {
		return reply, &UnavailableError{fmt.Errorf("the running dev did not answer, and may still do it; see its output: %w", err)}
	}
	if reply.Error != "" {
		return reply, errors.New(reply.Error)
	}
	return reply, nil
}
