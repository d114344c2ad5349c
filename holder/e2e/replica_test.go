package e2e_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// With these variables set, the test binary runs as a replica. It reads one command per line and
// prints one response per line.
const (
	endpointsVariable = "LEASENODE_E2E_ENDPOINTS"
	ownerVariable     = "LEASENODE_E2E_OWNER"
	ttlVariable       = "LEASENODE_E2E_TTL"
)

// replica is the main function of a replica process.
func replica(endpoints string) {
	client, err := client.Dial(strings.Split(endpoints, ","))
	if err != nil {
		panic(err)
	}
	ttl, err := time.ParseDuration(os.Getenv(ttlVariable))
	if err != nil {
		panic(err)
	}
	h, err := holder.New(client, holder.Config{Owner: os.Getenv(ownerVariable), TTL: ttl})
	if err != nil {
		panic(err)
	}
	var l *holder.Lease
	fmt.Println("ready")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
		command, key, _ := strings.Cut(lines.Text(), " ")
		var err error
		switch command {
		case "acquire":
			var got *holder.Lease
			got, err = h.Acquire(ctx, key)
			if err == nil {
				l = got
			}
		case "check":
			err = l.Check()
		case "renew":
			err = l.Renew(ctx)
		}
		cancel()
		fmt.Println(describe(l, err))
	}
}

// describe formats the result of a command as one line.
func describe(l *holder.Lease, err error) string {
	if held, ok := errors.AsType[*lease.HeldError](err); ok {
		return fmt.Sprintf("LEASE_HELD by %s at %d", held.Record.Owner, held.Record.Epoch)
	}
	if fenced, ok := errors.AsType[*lease.FencedError](err); ok {
		return fmt.Sprintf("FENCED %s, %s", fenced.Reason, fenced.Cause)
	}
	if err != nil {
		return fmt.Sprintf("%s %q", lease.CodeOf(err), err)
	}
	return fmt.Sprintf("held at %d", l.Epoch())
}

// process is a running replica.
type process struct {
	t     *testing.T
	cmd   *exec.Cmd
	in    *os.File
	lines chan string
}

// startReplica runs a replica, killed at the end of the test.
func startReplica(t *testing.T, c *cluster, owner string, ttl time.Duration) *process {
	t.Helper()
	p := &process{t: t, cmd: exec.Command(os.Args[0]), lines: make(chan string, 100)}
	p.cmd.Env = append(os.Environ(), endpointsVariable+"="+strings.Join(c.Endpoints(), ","), ownerVariable+"="+owner, ttlVariable+"="+ttl.String())
	p.cmd.Stderr = os.Stderr
	read, write, err := os.Pipe()
	require.NoError(t, err)
	p.cmd.Stdin = read
	p.in = write
	out, err := p.cmd.StdoutPipe()
	if err == nil {
		err = p.cmd.Start()
	}
	_ = read.Close()
	require.NoError(t, err)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		defer close(p.lines)
		for scanner := bufio.NewScanner(out); scanner.Scan(); {
			p.lines <- scanner.Text()
		}
		_ = p.cmd.Wait()
	}()
	t.Cleanup(func() {
		_ = p.cmd.Process.Kill()
		_ = p.in.Close()
		<-ended
	})
	p.wantLine("ready")
	return p
}

// send writes a command to the replica.
func (p *process) send(command string) {
	p.t.Helper()
	_, err := fmt.Fprintln(p.in, command)
	require.NoError(p.t, err)
}

// line returns the next response.
func (p *process) line() string {
	p.t.Helper()
	select {
	case line := <-p.lines:
		return line
	case <-time.After(waitTimeout):
		p.t.Fatal("the replica did not respond")
		return ""
	}
}

func (p *process) wantLine(want string) {
	p.t.Helper()
	if got := p.line(); !strings.HasPrefix(got, want) {
		p.t.Fatalf("response = %q, want %q", got, want)
	}
}

func (p *process) signal(s os.Signal) {
	p.t.Helper()
	require.NoError(p.t, p.cmd.Process.Signal(s))
}
