// Package older lets this module's tests found a cluster as version 0.2.0 did.
package older

import "example.com/kvstore/internal/bridge"

// BeforeFormat3 changes a *kvstore.Options so that the node founds clusters in format 1, and does not
// say that it reads format 3. A start without it is then the node's upgrade.
func BeforeFormat3(options any) { bridge.OptionsOf(options).BeforeFormat3() }
