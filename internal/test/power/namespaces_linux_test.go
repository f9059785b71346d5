//go:build system || invariants

package power

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"example.com/kvstore/internal/test/launch"
)

// holderVariable names the environment variable that makes the test binary run as the holder, the process that
// keeps the namespaces alive. Its arguments are a directory and the number of disks.
const holderVariable = "KVSTORE_POWER_HOLDER"

// holderReady is the line that the holder prints when setup succeeds. Any other line is an error message.
const holderReady = "ready\n"

// namespaces represents a test's mount and network namespaces. They last as long as the holder process. Each loop
// device is released with its mount.
type namespaces struct {
	t      *testing.T
	holder *launch.Process
	dir    string // a tmpfs, as seen from inside
}

// requireMachine skips the test unless KVSTORE_POWER is set and the required privileges, devices and programs are
// available.
func requireMachine(t *testing.T, programs ...string) {
	if os.Getenv("KVSTORE_POWER") == "" {
		t.Skip("it mounts file systems as root; runs with KVSTORE_POWER=1, as in 'bash .ci/run power'")
	}
	if os.Geteuid() != 0 {
		t.Skip("not run: it needs root")
	}
	for _, device := range []string{"/dev/fuse", "/dev/loop-control"} {
		f, err := os.OpenFile(device, os.O_RDWR, 0)
		if err != nil {
			t.Skipf("not run: %v", err)
		}
		require.NoError(t, f.Close())
	}
	for _, name := range append(programs, "nsenter", "mount", "umount") {
		if _, err := exec.LookPath(name); err != nil {
			t.Skipf("not run: %s is not installed", name)
		}
	}
}

// newNamespaces makes namespaces in which each disk is a file, or skips the test. It serves the disks until the test ends.
func newNamespaces(t *testing.T, disks []*disk) *namespaces {
	n := &namespaces{t: t, dir: t.TempDir()}
	cmd := self(t, holderVariable+"=1", n.dir, strconv.Itoa(len(disks)))
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET}
	probe := exec.Command("true")
	probe.SysProcAttr = cmd.SysProcAttr
	if err := probe.Run(); err != nil {
		t.Skipf("not run: no namespaces can be made: %v", err)
	}
	for range disks {
		// Package os would register the device with the poller, which fails permanently if done before the mount.
		fd, err := syscall.Open("/dev/fuse", syscall.O_RDWR|syscall.O_CLOEXEC, 0)
		require.NoError(t, err)
		device := os.NewFile(uintptr(fd), "/dev/fuse")
		defer device.Close()
		cmd.ExtraFiles = append(cmd.ExtraFiles, device)
	}
	n.holder = launch.Start(t, "the holder of the namespaces", cmd)
	said, _ := bufio.NewReader(n.holder.Out).ReadString('\n')
	if said != holderReady {
		t.Skipf("not run: the namespaces cannot be set up: %s", said)
	}
	for i, d := range disks {
		plugIn(t, d, cmd.ExtraFiles[i])
	}
	return n
}

// plugIn serves a disk on a mounted FUSE device. When the test ends, all requests fail before its cleanups run, so
// that no cleanup waits for a process that is blocked on the disk.
func plugIn(t *testing.T, d *disk, mounted *os.File) {
	fd, err := unix.FcntlInt(mounted.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	require.NoError(t, err)
	require.NoError(t, syscall.SetNonblock(fd, true)) // so that Close interrupts a read
	device, served := os.NewFile(uintptr(fd), mounted.Name()), make(chan struct{})
	go func() {
		defer close(served)
		d.serve(device)
	}()
	go func() {
		<-t.Context().Done()
		device.Close()
		d.mend()
	}()
	t.Cleanup(func() { <-served })
}

// self returns a command that runs the test binary with an additional environment variable.
func self(t *testing.T, variable string, args ...string) *exec.Cmd {
	binary, err := os.Executable()
	require.NoError(t, err)
	cmd := exec.Command(binary, args...)
	cmd.Env = append(os.Environ(), variable)
	return cmd
}

// imagePath is the file of the i-th disk.
func imagePath(dir string, i int) string { return filepath.Join(dir, fmt.Sprint("disk", i)) }

// enter returns a command that runs cmd in the namespaces, as the same process.
func (n *namespaces) enter(cmd *exec.Cmd) *exec.Cmd {
	inside := exec.Command("nsenter", append([]string{"--target", strconv.Itoa(n.holder.Pid), "--mount", "--net", "--"}, cmd.Args...)...)
	inside.Env = cmd.Env
	return inside
}

// run runs a program in the namespaces. The test fails if the program times out.
func (n *namespaces) run(program string, args ...string) error {
	line := program + " " + strings.Join(args, " ")
	cmd, ended := n.enter(exec.Command(program, args...)), make(chan error, 1)
	go func() {
		out, err := cmd.CombinedOutput()
		if err != nil {
			err = fmt.Errorf("%s: %w: %s", line, err, out)
		}
		ended <- err
	}()
	select {
	case err := <-ended:
		return err
	case <-time.After(patience):
		n.t.Fatalf("%s has not ended after %v", line, patience)
		return nil
	}
}

// hold is the main function of the holder process. It returns when standard input closes, which also happens if the
// test dies.
func hold(dir, disks string) {
	if err := setUp(dir, disks); err != nil {
		fmt.Println(err)
		return
	}
	fmt.Print(holderReady)
	_, _ = io.Copy(io.Discard, os.Stdin)
}

// setUp mounts the inherited FUSE devices and brings the loopback interface up.
func setUp(dir, disks string) error {
	count, err := strconv.Atoi(disks)
	if err != nil {
		return err
	}
	if err := syscall.Mount("power", dir, "tmpfs", 0, ""); err != nil {
		return fmt.Errorf("mounting a tmpfs: %w", err)
	}
	for i := range count {
		const firstExtraFile = 3
		fd, image := firstExtraFile+i, imagePath(dir, i)
		if err := os.WriteFile(image, nil, 0o600); err != nil {
			return err
		}
		err := syscall.Mount("disk", image, "fuse", 0, fmt.Sprintf("fd=%d,rootmode=100600,user_id=0,group_id=0", fd))
		// Only the test may keep the device open. Otherwise pending requests would not fail when the test closes
		// it.
		if err := errors.Join(err, syscall.Close(fd)); err != nil {
			return fmt.Errorf("mounting a disk: %w", err)
		}
	}
	return raiseLoopback()
}

func raiseLoopback() error {
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM, 0)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	lo, err := unix.NewIfreq("lo")
	if err != nil {
		return err
	}
	lo.SetUint16(unix.IFF_UP)
	return unix.IoctlIfreq(socket, unix.SIOCSIFFLAGS, lo)
}
