package s3_test

import (
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// isolatedVariable names the environment variable that marks the isolated child process.
const isolatedVariable = "S3_TEST_IS_ISOLATED"

// isolated runs a test in a process whose network has only loopback, and whose environment has no credentials. So no
// mistake in the search for credentials can reach anything but the test's mocks.
func isolated(t *testing.T, test func(m *mock)) {
	if os.Getenv(isolatedVariable) != "" {
		raiseLoopback(t)
		test(newMock(t))
		return
	}
	t.Parallel()
	second := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=2m")
	second.Env = []string{isolatedVariable + "=1", "HOME=" + t.TempDir(), "TMPDIR=" + os.TempDir(), "PATH=" + os.Getenv("PATH")}
	second.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
	}
	output, err := second.CombinedOutput()
	if second.Process == nil && os.Getenv("CI") == "" {
		t.Skip("this user cannot make a network namespace: ", err)
	}
	require.NoError(t, err, "%s", output)
}

func raiseLoopback(t *testing.T) {
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM, 0)
	require.NoError(t, err)
	defer unix.Close(socket)
	request, err := unix.NewIfreq("lo")
	require.NoError(t, err)
	request.SetUint16(unix.IFF_UP)
	require.NoError(t, unix.IoctlIfreq(socket, unix.SIOCSIFFLAGS, request))
}
