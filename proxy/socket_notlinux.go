//go:build !linux

package proxy

import "net"

func limitUnsentBytes(*net.TCPConn) {}
