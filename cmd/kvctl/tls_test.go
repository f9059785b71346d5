package main

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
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
	config, err := files.loadOnce()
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
