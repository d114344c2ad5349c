package connlimit

import (
	"runtime"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
)

// unlimitedCPU is the value of limits.cpu for a port that has no CPU budgets.
const unlimitedCPU = 0

// limits are those of one port.
type limits struct {
	// total and perAddress limit the open connections.
	total, perAddress int
	// maxUntrusted limits the untrusted ones among them, which are in the state evictable. It is 0 for a port
	// without authentication, whose connections are protected from the start.
	maxUntrusted int
	// cpu limits the CPU time of untrusted connections, as a share of all processors, or is unlimitedCPU. Known
	// addresses (see [cpuBudgets]) share one budget of this size, and all others a second.
	cpu float64
	// knownCPU, if it is higher, replaces cpu in the budget for known addresses.
	knownCPU float64
}

// authenticates reports whether the callers of the port have to prove that they are valid.
func (l limits) authenticates() bool { return l.maxUntrusted > 0 }

// threeQuartersOf returns three quarters of limit. That is how much one address or identity can use, so that it cannot
// lock out all others.
func threeQuartersOf[T int | float64 | time.Duration](limit T) T { return limit - limit/4 }

// cpuBudgets are the two budgets of a port. An address is known once a caller has authenticated from it. Known
// addresses have their own budget, so that a flood from others cannot keep members and clients from reconnecting.
type cpuBudgets struct {
	knownAddresses *lru.Cache[string, struct{}]
	known, unknown *budget // nil with unlimitedCPU
}

func newCPUBudgets(l limits) cpuBudgets {
	var b cpuBudgets
	b.knownAddresses, _ = lru.New[string, struct{}](maxAddresses) // fails only for a size below 1
	if l.cpu > 0 {
		processors := runtime.GOMAXPROCS(0)
		slots := max(1, processors/2) // how many TLS handshakes of a budget may compute at once
		b.unknown = newBudget(l.cpu*float64(processors), slots)
		b.known = newBudget(max(l.cpu, l.knownCPU)*float64(processors), slots)
	}
	return b
}

func (b *cpuBudgets) markKnown(address string) { b.knownAddresses.Add(address, struct{}{}) }

// of returns the budget that pays for address.
func (b *cpuBudgets) of(address string) *budget {
	if b.knownAddresses.Contains(address) {
		return b.known
	}
	return b.unknown
}

func (b *cpuBudgets) queued() int { return b.known.queued() + b.unknown.queued() }
