package tenants

import (
	"errors"

	"github.com/leasenode/leasenode/bench/internal/slow"
	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/internal/base/portblock"
)

// diskHosts runs each member of a cluster on a disk of its own, which can be stalled.
type diskHosts struct {
	ports   *portblock.Block
	hosts   []sut.Host
	threads []*slow.Thread
	disks   []*slow.Disk
}

// openDiskHosts returns hosts that the caller must close, after all child processes have exited.
func openDiskHosts() (*diskHosts, error) {
	const members = 3
	ports, err := portblock.Claim()
	if err != nil {
		return nil, err
	}
	h := &diskHosts{ports: ports}
	for range members {
		if err := h.add(); err != nil {
			return nil, errors.Join(err, h.close())
		}
	}
	return h, nil
}

func (h *diskHosts) add() error {
	addrs, err := h.ports.Addrs(2)
	if err != nil {
		return err
	}
	thread := slow.StartThread()
	h.threads = append(h.threads, thread)
	disk, err := slow.OpenDisk(thread)
	if err != nil {
		return err
	}

	h.disks = append(h.disks, disk)
	h.hosts = append(h.hosts, sut.Host{
		ClientAddr:   addrs[0],
		ClientListen: addrs[0],
		PeerAddr:     addrs[1],
		PeerListen:   addrs[1],
		Start:        thread.Start,
	})
	return nil
}

func (h *diskHosts) close() error {
	for _, disk := range h.disks {
		disk.Close()
	}
	for _, thread := range h.threads {
		thread.Close()
	}
	return h.ports.Close()
}
