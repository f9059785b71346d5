// Package test runs the commands of deploy/README.md and docs/deploy.md, and starts nodes as the
// files in deploy say. It plays the parts of Docker, systemd and ssh itself. Of Kubernetes it runs the
// real control plane and kubectl, and plays only the kubelets, the volumes, the DNS and the proxy.
// With KVSTORE_TORTURE=1 it takes examples/shop through all actions of shop_linux_test.go, and else through two.
//
// The tests need Linux and root, and run only with KVSTORE_DEPLOY=1, as in '.ci/run deploy'. They
// have namespaces of their own for the network, mounts and processes, so no packet leaves them,
// and no process or node's file outlasts them.
package test
