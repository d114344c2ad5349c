// Package measure generates closed-loop load and measures throughput, latency and gaps in
// availability, independently of any protocol.
//
// Other load on the machine affects the figures, so compare only interleaved measurements from one
// run. Start reading at [Load.Run].
package measure
