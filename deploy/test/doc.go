//go:build system || invariants

// Package test runs the commands in deploy/README.md and docs/deploying.md, and the check and rehearsal procedures in
// docs/backup.md. It starts nodes from the files in deploy, and fakes Docker, systemd, ssh and S3. For Kubernetes it
// runs the real control plane and kubectl, and fakes only the kubelets, volumes, DNS and proxy.
//
// It also checks that the service in examples/shop survives a rolling restart and the deletion of all its pods.
// KVTEST_SIZE=torture adds the other scenarios in shop_linux_test.go.
//
// The tests need Linux and root, and run only with KVSTORE_DEPLOY=1, as in '.ci/run deploy'. They use their own
// network, mount and PID namespaces, so no packet escapes and no process or data file outlives them.
package test
