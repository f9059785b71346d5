// Package hook gives this module's tests access to unexported parts of package resp.
package hook

import (
	"io"
	"net"

	"example.com/kvstore"
)

// Serve is like resp.Listen with default options, but takes any listener, because simulations cannot use sockets.
// Package resp sets it.
var Serve func(net.Listener, *kvstore.DB) io.Closer
