package resp

import (
	"io"
	"net"

	"example.com/kvstore"
	"example.com/kvstore/contrib/resp/internal/hook"
)

func init() {
	hook.Serve = func(l net.Listener, db *kvstore.DB) io.Closer { return serve(l, db, Options{}) }
}
