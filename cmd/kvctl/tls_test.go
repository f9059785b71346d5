package main

import (
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/stretchr/testify/require"
)

// secure implements the script command "secure ADDR NAME LINE...", which is like "send" but uses TLS. It presents
// the certificate NAME, or none if NAME is "-". It trusts $WORK/trusted.crt, and resumes the last session for NAME
// if the server allows it.
func secure(ts *testscript.TestScript, _ bool, args []string) {
	addr, name := args[0], args[1]
	files := tlsFiles{ca: ts.MkAbs("trusted.crt")}
	if name != "-" {
		files.cert, files.key = ts.MkAbs(name+".crt"), ts.MkAbs(name+".key")
	}
	config, err := files.loadOnce(&output{stderr: io.Discard}, "--tls-")
	ts.Check(err)
	sessions := ts.Value("sessions").(map[string]tls.ClientSessionCache)
	if sessions[addr+name] == nil {
		sessions[addr+name] = tls.NewLRUClientSessionCache(1)
	}
	config.ClientSessionCache = sessions[addr+name]
	conn, err := tls.Dial("tcp", addr, config)
	ts.Check(err)
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(patience))
	fmt.Fprint(conn, strings.Join(args[2:], "\r\n")+"\r\n")
	io.Copy(ts.Stdout(), conn)
}

// knock implements the script command "knock TEXT ADDR...". It connects to each address many times, sends the text
// and waits for the server to close the connection.
func knock(ts *testscript.TestScript, _ bool, args []string) {
	for _, addr := range args[1:] {
		for range 20 {
			conn, err := net.Dial("tcp", addr)
			ts.Check(err)
			conn.SetDeadline(time.Now().Add(patience))
			io.WriteString(conn, args[0])
			conn.(*net.TCPConn).CloseWrite()
			io.Copy(io.Discard, conn)
			conn.Close()
		}
	}
}

func TestClientWarnsOfIgnoredCertificate(t *testing.T) {
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der, err := x509.CreateCertificate(nil, template, template, public, private)
	require.NoError(t, err)
	block := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	files := tlsFiles{ca: filepath.Join(t.TempDir(), "ca.crt")}
	require.NoError(t, os.WriteFile(files.ca, []byte(block+"  "+block), 0o600))

	var stderr strings.Builder
	config, err := files.loadOnce(&output{stderr: &stderr}, "--redis-tls-")
	require.NoError(t, err)
	require.NotNil(t, config.RootCAs)
	require.Regexp(t, "warning: --redis-tls-ca: .*ca.crt .*1 of 2 certificates cannot be read", stderr.String())
}
