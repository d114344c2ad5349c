package wire

import "fmt"

// OperationName names a call in the errors of both sides: `acquire "k"`, or "list of all keys" if
// Key is empty. Its text is built only when an error needs it.
type OperationName struct{ Name, Key string }

func (o OperationName) String() string {
	if o.Key == "" {
		return o.Name + " of all keys"
	}
	return fmt.Sprintf("%s %q", o.Name, o.Key)
}

// BatchOperation names a call for several leases: "renew 3 leases".
type BatchOperation struct {
	Name   string
	Leases int
}

func (o BatchOperation) String() string { return fmt.Sprintf("%s %d leases", o.Name, o.Leases) }

// SessionOperation names a call for sessions, which has no key.
type SessionOperation string

// The calls for sessions.
const (
	OpenSession  SessionOperation = "open session"
	RenewSession SessionOperation = "renew session"
	ListSessions SessionOperation = "list sessions"
)

func (o SessionOperation) String() string { return string(o) }
