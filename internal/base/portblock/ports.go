// Package portblock reserves blocks of loopback ports. They do not collide with other users of this
// package or with ephemeral ports, even while nothing listens on them.
package portblock

import (
	"errors"
	"math/rand/v2"
	"net"
	"strconv"
	"time"
)

// Blocks lie below the ephemeral port range, from which the kernel picks ports. A process reserves a block by
// listening on its first port, which makes that block fail for every other Claim.
const (
	firstPort     = 10_000
	portBlocks    = 150
	blockPorts    = 150 // nine nodes with a full mesh of proxies need 99
	claimAttempts = 1000
)

// Block is a reserved port range. It is not safe for concurrent use.
type Block struct {
	guard net.Listener // on the first port
	next  int          // the lowest port that has not been allocated
	end   int          // the first port after the block
}

// Claim reserves a free block. The caller must close it.
func Claim() (*Block, error) {
	for range claimAttempts {
		first := firstPort + blockPorts*rand.N(portBlocks)
		if guard, err := net.Listen("tcp", Addr(first)); err == nil {
			return &Block{guard: guard, next: first + 1, end: first + blockPorts}, nil
		}
	}
	return nil, errors.New("no free port block")
}

// Addrs allocates n unused addresses.
func (p *Block) Addrs(n int) ([]string, error) {
	var addrs []string
	for ; len(addrs) < n; p.next++ {
		if p.next == p.end {
			return nil, errors.New("not enough free ports in the block")
		}
		if free(p.next) {
			addrs = append(addrs, Addr(p.next))
		}
	}
	return addrs, nil
}

// Row allocates n consecutive unused ports and returns the first.
func (p *Block) Row(n int) (int, error) {
	for first := p.next; first+n <= p.end; first++ {
		length := 0
		for length < n && free(first+length) {
			length++
		}
		if length == n {
			p.next = first + n
			return first, nil
		}
	}
	return 0, errors.New("not enough free ports in the block")
}

// Close releases the block.
func (p *Block) Close() error { return p.guard.Close() }

// free reports whether nothing listens on port. It dials instead of listening, because a listening
// socket could briefly survive in a concurrently forked child, and block the port's next user.
func free(port int) bool {
	conn, err := net.DialTimeout("tcp", Addr(port), time.Second)
	if err != nil {
		return true
	}
	err = conn.Close()
	return err != nil
}

// Addr returns the address of a port.
func Addr(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }
