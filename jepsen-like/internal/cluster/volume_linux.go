package cluster

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sys/unix"
)

// A volume is an ext4 file system on a loop device, which can lose its unsynced data as in a power failure.
//
// It is mounted nowhere. Nodes reach it through a symbolic link to one of the harness's descriptors in /proc, and
// its image has no name. So the kernel removes the mount, the device and the image, however the harness ends.
type volume struct {
	link   string
	device *os.File
	mount  *os.File // nil if a mount has failed
}

// volumeBytes is the size of the sparse image.
const volumeBytes = 8 << 30

// loopControl is the device that allocates loop devices.
const loopControl = "/dev/loop-control"

// CheckPowerCuts returns why this process cannot cut the power of nodes, or nil.
func CheckPowerCuts() error {
	if os.Geteuid() != 0 {
		return errors.New("a power cut needs root, to give each node a file system on a loop device")
	}
	if _, err := exec.LookPath("mkfs.ext4"); err != nil {
		return fmt.Errorf("a power cut needs e2fsprogs: %w", err)
	}
	control, err := os.Open(loopControl)
	if err != nil {
		return fmt.Errorf("a power cut needs loop devices, which a container has only if it is privileged: %w", err)
	}
	return control.Close()
}

// openVolume creates an empty volume, with a data directory at link.
func openVolume(link string) (*volume, error) {
	image, err := os.Create(link + ".img")
	if err != nil {
		return nil, err
	}
	defer image.Close()
	if err := errors.Join(os.Remove(image.Name()), image.Truncate(volumeBytes)); err != nil {
		return nil, err
	}
	device, err := attachLoopDevice(image)
	if err != nil {
		return nil, fmt.Errorf("attach a loop device: %w", err)
	}
	if out, err := exec.Command("mkfs.ext4", "-q", device.Name()).CombinedOutput(); err != nil {
		return nil, errors.Join(fmt.Errorf("mkfs.ext4: %w: %s", err, out), device.Close())
	}

	v := &volume{link: link, device: device}
	if err := v.remount(); err != nil {
		return nil, errors.Join(err, device.Close())
	}
	// The root is not empty: it has lost+found.
	if err := errors.Join(os.Mkdir(v.dataDir(), 0o755), unix.Syncfs(int(v.mount.Fd()))); err != nil {
		return nil, errors.Join(err, v.close())
	}
	return v, nil
}

// attachLoopDevice returns a device that the kernel detaches when it is closed and unmounted.
func attachLoopDevice(image *os.File) (*os.File, error) {
	control, err := os.Open(loopControl)
	if err != nil {
		return nil, err
	}
	defer control.Close()
	config := unix.LoopConfig{Fd: uint32(image.Fd()), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR}}
	var device *os.File
	err = retryWhileBusy(func() error { // another process can take the free device first
		number, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return err
		}
		device, err = os.OpenFile(fmt.Sprint("/dev/loop", number), os.O_RDWR, 0)
		if err != nil {
			return err
		}
		if err := unix.IoctlLoopConfigure(int(device.Fd()), &config); err != nil {
			return errors.Join(err, device.Close())
		}
		return nil
	})
	return device, err
}

func retryWhileBusy(try func() error) error {
	deadline := time.Now().Add(commandTimeout)
	for {
		err := try()
		if !errors.Is(err, unix.EBUSY) || time.Now().After(deadline) {
			return err
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func (v *volume) dataDir() string {
	return fmt.Sprintf("/proc/%d/fd/%d/data", os.Getpid(), v.mount.Fd())
}

// loseUnsynced discards all that has not been synced. No process may be using the volume.
func (v *volume) loseUnsynced() error {
	const shutdown, noLogFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH
	if err := unix.IoctlSetPointerInt(int(v.mount.Fd()), shutdown, noLogFlush); err != nil {
		return fmt.Errorf("shut down the file system: %w", err)
	}
	if err := v.unmount(); err != nil {
		return err
	}
	return v.remount()
}

// remount mounts the device, and creates the link.
func (v *volume) remount() error {
	// While a child process has the old descriptor, between its fork and its exec, the old file system would be reused.
	err := retryWhileBusy(func() error {
		exclusive, err := os.OpenFile(v.device.Name(), os.O_RDONLY|os.O_EXCL, 0)
		if err != nil {
			return err
		}
		return exclusive.Close()
	})
	if err == nil {
		err = retryWhileBusy(v.mountDevice)
	}
	if err != nil {
		return fmt.Errorf("mount %s: %w", v.device.Name(), err)
	}
	return os.Symlink(v.dataDir(), v.link)
}

func (v *volume) mountDevice() error {
	config, err := unix.Fsopen("ext4", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return err
	}
	defer unix.Close(config)
	// The options keep ext4 from writing a file by itself: when it is renamed, when another is synced, or every 5 s.
	err = errors.Join(
		unix.FsconfigSetString(config, "source", v.device.Name()),
		unix.FsconfigSetFlag(config, "noauto_da_alloc"),
		unix.FsconfigSetString(config, "data", "writeback"),
		unix.FsconfigSetString(config, "commit", "600"),
		unix.FsconfigCreate(config),
	)
	if err != nil {
		return err
	}
	mount, err := unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(mount)
	root, err := unix.Openat(mount, ".", unix.O_RDONLY|unix.O_CLOEXEC, 0) // mount itself allows no ioctl
	if err != nil {
		return err
	}
	v.mount = os.NewFile(uintptr(root), v.link)
	return nil
}

func (v *volume) unmount() error {
	err := errors.Join(os.Remove(v.link), v.mount.Close())
	v.mount = nil
	return err
}

// close replaces the link with a copy of the data directory, and releases the volume.
func (v *volume) close() (err error) {
	if v.mount != nil {
		copied := v.link + ".copy"
		err = errors.Join(os.CopyFS(copied, os.DirFS(v.dataDir())), v.unmount(), os.Rename(copied, v.link))
	}
	return errors.Join(err, v.device.Close())
}
