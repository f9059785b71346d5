//go:build system || invariants

package advicetest

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/topology"
	"example.com/kvstore/ring"
)

// openWithVariable sets an environment variable and requires that a single node then refuses to start. The variable
// stays set.
func (w *world) openWithVariable(name, value string) {
	w.readsVariables = true
	w.form(0)
	w.stop(0)
	w.T.Setenv(name, value)
	w.doesNotOpen(0)
}

// writeCertificate writes a self-signed certificate to cert.pem and its key to key.pem, and returns the
// certificate's path.
func (w *world) writeCertificate() string {
	public, private, err := ed25519.GenerateKey(nil)
	w.NoError(err)
	template := &x509.Certificate{DNSNames: []string{"n0"}, NotAfter: time.Now().AddDate(1, 0, 0), IsCA: true, BasicConstraintsValid: true}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	w.NoError(err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	w.NoError(err)
	dir := w.T.TempDir()
	certFile, keyFile := filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
	w.NoError(os.WriteFile(certFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), 0o600))
	w.NoError(os.WriteFile(keyFile, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), 0o600))
	return certFile
}

// refusedSeed returns a test case in which the seed for a node at addr is malformed, and is then corrected as the
// message advises.
func refusedSeed(name, addr, wrong, right, says string) row {
	return row{
		name: name,
		cause: func(w *world) {
			listed.Store(&[]int{0})
			w.settings[0].Listen = addr
			w.alone(0)
			w.writeThrough(0)
			w.settings[1].Seeds = []string{wrong}
			w.doesNotOpen(1)
		},
		says: []string{says},
		remedy: func(w *world) {
			w.settings[1].Seeds = []string{right}
			w.start(1)
		},
	}
}

// askToJoin makes a topology.Agent ask to join the one-member cluster "shop", and returns the refusal, if any. A
// real node with a different cluster name never gets this far, because its transport refuses first.
func (w *world) askToJoin(cluster string) error {
	member := topology.Member{Node: ring.Node{ID: "member", Weight: 1}, UID: 1, Addr: "member:1"}
	joiner := topology.Member{Node: ring.Node{ID: "joiner", Weight: 1}, UID: 2, Addr: "joiner:1"}
	first, err := topology.Bootstrap([16]byte{1}, "shop", member, 8, 3, false)
	w.NoError(err)
	agents := map[string]*topology.Agent{}
	for _, c := range []topology.Config{
		{Self: member, Name: "shop", Chain: []*topology.Epoch{first}},
		{Self: joiner, Name: cluster, Seeds: func() []string { return []string{member.Addr} }},
	} {
		agents[c.Self.Addr], err = topology.NewAgent(c)
		w.NoError(err)
	}
	now := time.Now()
	underWay := agents[joiner.Addr].Join(now).Send
	for step := 0; agents[joiner.Addr].Current() == nil; step++ {
		w.Less(step, 1000, "the join does not end")
		if len(underWay) == 0 {
			now = now.Add(100 * time.Millisecond)
			underWay = agents[member.Addr].Tick(now).Send
			continue
		}
		effects := agents[underWay[0].Addr].Step(now, underWay[0].Body)
		if effects.Refused != nil {
			return effects.Refused
		}
		underWay = append(underWay[1:], effects.Send...)
	}
	return nil
}

// bootstrap calls topology.Bootstrap directly, because a real node always has an ID by that point.
func bootstrap(id string) error {
	_, err := topology.Bootstrap([16]byte{1}, "shop", topology.Member{Node: ring.Node{ID: id, Weight: 1}, UID: 1}, 8, 3, false)
	return err
}

var argumentRows = []row{
	{
		name:  "a secret is blank",
		cause: func(w *world) { w.openWithVariable("KVSTORE_CLUSTER_KEY", " ") },
		says:  []string{"is only white space"},
		remedy: func(w *world) {
			w.T.Setenv(w.wordBefore("is only white space"), "a secret that is long enough")
			w.start(0)
		},
	},
	{
		name:  "a node has an authority, and no certificate",
		cause: func(w *world) { w.openWithVariable("KVSTORE_TLS_CA", w.writeCertificate()) },
		says:  []string{"a node with TLS needs a certificate"},
		remedy: func(w *world) {
			dir := filepath.Dir(os.Getenv("KVSTORE_TLS_CA"))
			w.T.Setenv("KVSTORE_TLS_CERT", filepath.Join(dir, "cert.pem"))
			w.T.Setenv("KVSTORE_TLS_KEY", filepath.Join(dir, "key.pem"))
			w.start(0)
		},
	},
	refusedSeed("a seed has an unknown scheme", "127.0.0.1:1", "http://"+serviceName+".:1", serviceSeed, "use host:port, dns://name:port"),
	refusedSeed("the seed of an SRV record has a port", "n0.:1", "srv://"+serviceName+".:1", "srv://"+serviceName+".", "the SRV record provides it"),
	{
		name: "a node has the name of another cluster",
		cause: func(w *world) {
			joinWithOddSettings(func(o *kvstore.Options) { o.Cluster = "other" })(w)
			w.fails(w.askToJoin("other"))
		},
		says: []string{"check the seeds and the cluster name", `the names are "kvstore" and "other"`},
		remedy: func(w *world) {
			w.NoError(w.askToJoin("shop"))
			w.startEmpty(w.speaker("the names are"))
		},
	},
	{
		name: "a member has no id",
		cause: func(w *world) {
			w.form(0)
			w.fails(bootstrap(""))
		},
		says:   []string{"the member has no id"},
		remedy: func(w *world) { w.NoError(bootstrap("member")) },
	},
}
