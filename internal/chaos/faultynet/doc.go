// Package faultynet is a TCP proxy that injects network faults.
//
// A [Link] is one direction between two hosts. Its state applies to all their connections,
// regardless of which host dialed. A [Proxy] listens in front of one address, with a link for each
// direction.
//
// While its target is down, a proxy closes its listener, so that dials fail. It cannot drop SYN
// packets: during a partition, the kernel accepts new connections, which then receive nothing. Data
// sent during a partition is delayed, not lost, as with TCP retransmission.
package faultynet
