// Package test runs the commands of deploy/README.md and docs/deploy.md, and the deploy, the check and the rehearsal
// of docs/production.md and docs/backup.md. It starts nodes as the files in deploy say, and plays the parts of Docker,
// systemd, ssh and S3 itself. Of Kubernetes it runs the real control plane and kubectl, and plays only the kubelets,
// the volumes, the DNS and the proxy.
// With KVSTORE_TORTURE=1 it takes examples/shop through all actions of shop_linux_test.go, and else through two.
//
// The tests need Linux and root, and run only with KVSTORE_DEPLOY=1, as in '.ci/run deploy'. They
// have namespaces of their own for the network, mounts and processes, so no packet leaves them,
// and no process or node's file outlasts them.
package test
