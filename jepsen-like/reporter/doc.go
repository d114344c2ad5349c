// Package reporter connects a program that serves no requests to the chaos harness. It reports
// when it holds a lease and what it writes. The harness injects faults, and checks that no
// two holders overlapped, that no write with a stale fencing token was accepted, and that
// former owners stopped writing.
//
//	leasenode-chaos --workload-command /path/to/workload
//
// The harness checks only what the workload reports, not its data. Start with [New]. For a
// complete workload, see jepsen-like/example and docs/reference/write-a-client.md.
//
// # Line protocol
//
// A workload in any language can report by printing lines to standard output. To test a leader, this
// line for each action is enough, and needs no package:
//
//	wrote EPOCH
//
// To test a client library or a fenced resource, print these instead:
//
//	held EPOCH FROM UNTIL KEY
//	released EPOCH AT KEY
//	fenced EPOCH AT KEY
//	wrote EPOCH SEQ AT accepted|rejected KEY
//
// Fields are separated by one space. KEY is the rest of the line, and may contain spaces but
// no control characters. Timestamps are nanoseconds on the clock of [Now]. SEQ is [Write.Seq],
// or "-" if the resource has no sequence numbers. All other lines go to the log of the instance.
package reporter
