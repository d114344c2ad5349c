// Command process runs one process for each tenant, for a program that takes its database's path at startup. It is the
// application of "leasenode proxy --sqlite STORE --callback PATH". See README.md.
package main

import (
	"errors"
	"io"
	"log"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"
)

const (
	// port is that of every program. Each has a loopback address of its own.
	port = "10000"
	// startTimeout is how long a program has to listen. It may migrate its database first.
	startTimeout = 5 * time.Minute
	// stopTimeout is how long a program has to exit after SIGTERM.
	stopTimeout = 3 * time.Second
)

func main() {
	if len(os.Args) < 2 {
		log.Fatal("usage: process COMMAND [ARG...]")
	}
	l := &launcher{command: os.Args[1:], programs: map[tenant]*program{}}
	server := &http.Server{Addr: "127.0.0.1:" + os.Getenv("PORT"), Handler: l, ReadHeaderTimeout: time.Minute}
	log.Fatal(server.ListenAndServe())
}

// tenant includes the epoch, because a late stop event must not end the next program of the same key.
type tenant struct{ key, epoch string }

// launcher starts, stops and forwards to the programs.
type launcher struct {
	command []string

	mu       sync.Mutex
	programs map[tenant]*program
}

func (l *launcher) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	t := tenant{r.Header.Get("Leasenode-Key"), r.Header.Get("Leasenode-Epoch")}
	l.mu.Lock()
	p := l.programs[t]
	l.mu.Unlock()

	switch event := r.Header.Get("Leasenode-Event"); {
	case t.key == "": // a health check
	case event == "start":
		w.WriteHeader(l.start(t, r.Header.Get("Leasenode-Database")))
	case event == "stop":
		if p != nil {
			p.stop()
		}
	case p == nil: // it has crashed, so have the proxy start the tenant again
		w.WriteHeader(http.StatusMisdirectedRequest)
	default:
		p.forward.ServeHTTP(w, r)
	}
}

// start returns the status for the start event. It waits until the program listens, or has exited.
func (l *launcher) start(t tenant, database string) int {
	if info, err := os.Stat(database); err == nil && info.Size() == 0 {
		return http.StatusNotFound // or any invented key would start a process
	}
	p, err := l.launch(t, database)
	if err == nil {
		err = p.awaitListening()
		if err != nil {
			p.stop()
		}
	}
	if err != nil {
		log.Printf("cannot start %s: %v", t.key, err)
		return http.StatusInternalServerError
	}
	return http.StatusOK
}

// launch starts the program in an empty directory, which is deleted when it exits.
func (l *launcher) launch(t tenant, database string) (*program, error) {
	host, err := findHost()
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "tenant-")
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(l.command[0], l.command[1:]...)
	cmd.Dir = dir
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.Env = append(cmd.Environ(),
		"HOST="+host, "PORT="+port, "LEASENODE_KEY="+t.key, "LEASENODE_DATABASE="+database)
	if err := cmd.Start(); err != nil {
		return nil, errors.Join(err, os.Remove(dir))
	}

	p := &program{process: cmd.Process, address: net.JoinHostPort(host, port), exited: make(chan struct{})}
	p.forward = forwardTo(p.address)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.programs[t] = p
	go func() {
		defer close(p.exited)
		_ = cmd.Wait()
		_ = os.RemoveAll(dir)
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.programs, t)
	}()
	return p, nil
}

func forwardTo(address string) http.Handler {
	reverse := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: address})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// ReverseProxy closes the body, which would hold an early response back until the client sends more.
		in := r.WithContext(r.Context())
		in.Body = io.NopCloser(r.Body)
		reverse.ServeHTTP(w, in)
	})
}

// randomHost returns one of the 16 million loopback addresses. Unlike with a choice of ports, another tenant is then
// very unlikely to get the address of a program that has just exited, or has yet to listen.
func randomHost() string {
	return net.IPv4(127, 1+rand.N[byte](254), rand.N[byte](255), 1+rand.N[byte](254)).String()
}

func findHost() (string, error) {
	host := randomHost()
	listener, err := net.Listen("tcp", net.JoinHostPort(host, port))
	if err != nil {
		return "", err
	}
	return host, listener.Close()
}

func isListening(address string) bool {
	conn, err := net.DialTimeout("tcp", address, time.Second)
	return err == nil && conn.Close() == nil
}

// program is the process of one tenant.
type program struct {
	process *os.Process
	address string
	forward http.Handler
	exited  chan struct{}
}

func (p *program) awaitListening() error {
	timeout := time.After(startTimeout)
	for !isListening(p.address) {
		select {
		case <-p.exited:
			return errors.New("the program has exited")
		case <-timeout:
			return errors.New("the program does not listen on $HOST:$PORT")
		case <-time.After(5 * time.Millisecond):
		}
	}
	// Such a program would get the requests of other tenants.
	if isListening(net.JoinHostPort(randomHost(), port)) {
		return errors.New("a program listens on all addresses, but must listen only on $HOST")
	}
	return nil
}

func (p *program) stop() {
	_ = p.process.Signal(syscall.SIGTERM)
	select {
	case <-p.exited:
	case <-time.After(stopTimeout):
		_ = p.process.Kill()
		<-p.exited
	}
}
