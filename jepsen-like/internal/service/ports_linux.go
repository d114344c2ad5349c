package service

import (
	"fmt"
	"net/netip"

	"github.com/prometheus/procfs"
)

// portsTo returns the local ports of r's connections to a peer's advertised address. All replicas have the same IP
// address, so only the owner of a socket tells them apart. A socket that cannot be inspected is omitted.
func (r *replica) portsTo(peer *replica) map[int]bool {
	system, err := procfs.NewDefaultFS()
	if err != nil {
		return nil
	}
	open := map[string]bool{}
	for _, p := range r.allProcesses {
		process, err := system.Proc(p.Pid)
		if err != nil {
			continue
		}
		files, _ := process.FileDescriptorTargets()
		for _, file := range files {
			open[file] = true
		}
	}

	//lint:ignore SA1019 Netlink is faster, but some sandboxes lack it.
	v4, _ := system.NetTCP()
	//lint:ignore SA1019 See above.
	v6, _ := system.NetTCP6() // Java connects to IPv4 addresses from IPv6 sockets
	advertised := netip.MustParseAddrPort(peer.peerProxy.Addr())
	ports := map[int]bool{}
	for _, socket := range append(v4, v6...) {
		if socket.RemPort == uint64(advertised.Port()) && open[fmt.Sprintf("socket:[%d]", socket.Inode)] {
			ports[int(socket.LocalPort)] = true
		}
	}
	return ports
}
