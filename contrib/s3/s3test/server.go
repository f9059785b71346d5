// Package s3test runs a real S3 server for a test: SeaweedFS, on loopback, with static keys.
package s3test

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"example.com/kvstore/contrib/s3"
)

const (
	accessKey = "test"
	secretKey = "only-for-tests"
)

// Start starts a server and returns the URL of an empty archive on it. It sets the environment variables from which
// s3.Open reads credentials. If the weed program is not in the PATH, Start skips the test, or fails it if
// KVSTORE_S3 is set.
func Start(t testing.TB) string {
	t.Helper()
	if _, err := exec.LookPath("weed"); err != nil && os.Getenv("KVSTORE_S3") == "" {
		t.Skip("SeaweedFS is not installed")
	}
	// Avoid t.TempDir, whose path may be too long for a Unix socket.
	dir, err := os.MkdirTemp("", "s3")
	failOnError(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	config := filepath.Join(dir, "s3.json")
	failOnError(t, os.WriteFile(config, fmt.Appendf(nil,
		`{"identities":[{"name":"test","credentials":[{"accessKey":%q,"secretKey":%q}],"actions":["Admin","Read","Write","List"]}]}`,
		accessKey, secretKey), 0o600))
	server := exec.Command("weed", "-logdir="+dir, "server", "-dir="+dir, "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false",
		"-master.volumeSizeLimitMB=256", "-volume.max=64", "-filer.localSocket="+filepath.Join(dir, "filer.sock"),
		"-s3", "-s3.localSocket="+filepath.Join(dir, "s3.sock"), "-s3.port.iceberg=0", "-s3.config="+config)
	ports := freePorts(t, 8)
	for i, service := range []string{"s3", "master", "volume", "filer"} {
		server.Args = append(server.Args,
			fmt.Sprintf("-%s.port=%d", service, ports[2*i]),
			fmt.Sprintf("-%s.port.grpc=%d", service, ports[2*i+1]))
		t.Cleanup(func() { os.Remove(fmt.Sprintf("/tmp/seaweedfs-%s-grpc-%d.sock", service, ports[2*i+1])) })
	}
	server.Dir = dir
	server.Env = []string{"HOME=" + dir, "AWS_EC2_METADATA_DISABLED=true"}
	failOnError(t, server.Start())
	t.Cleanup(func() {
		server.Process.Kill()
		server.Wait()
	})
	endpoint := fmt.Sprint("127.0.0.1:", ports[0])
	makeBucket(t, endpoint)
	t.Setenv("AWS_ACCESS_KEY_ID", accessKey)
	t.Setenv("AWS_SECRET_ACCESS_KEY", secretKey)
	t.Setenv("AWS_SESSION_TOKEN", "")
	return "s3://test/archive?region=us-east-1&endpoint=http://" + endpoint
}

// makeBucket creates the test bucket, retrying until the server is ready to store objects.
func makeBucket(t testing.TB, endpoint string) {
	client, err := minio.New(endpoint, &minio.Options{
		Creds:      credentials.NewStaticV4(accessKey, secretKey, ""),
		Region:     "us-east-1",
		MaxRetries: 1,
	})
	failOnError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	for range time.Tick(100 * time.Millisecond) {
		// Ignore the error, because the Put below shows whether the bucket exists.
		_ = client.MakeBucket(ctx, "test", minio.MakeBucketOptions{})
		err := s3.New(client, "test", "archive2").Put(ctx, "neighbour", make([]byte, 4096))
		if err == nil || ctx.Err() != nil {
			failOnError(t, err)
			return
		}
	}
}

// freePorts returns n unused ports. It avoids the ephemeral range, where the kernel could assign a port to another
// socket before the server starts.
func freePorts(t testing.TB, n int) (ports []int) {
	for port := 10000 + os.Getpid()%900*10; len(ports) < n; port++ {
		l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
		if err == nil {
			l.Close()
			ports = append(ports, port)
		} else if port >= 20000 {
			t.Fatal(err)
		}
	}
	return ports
}

func failOnError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
