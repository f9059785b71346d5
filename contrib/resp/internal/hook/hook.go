// Package hook gives the tests of this module what package resp does not export.
package hook

import (
	"io"
	"net"

	"example.com/kvstore"
)

// Serve is resp.Listen with default options on any listener, since a simulation cannot use sockets. Package resp sets it.
var Serve func(net.Listener, *kvstore.DB) io.Closer
