// Package older lets this module's tests imitate nodes of earlier versions.
package older

import "example.com/kvstore/internal/bridge"

// LimitDataFormat changes a *kvstore.Options so that the node imitates the release whose newest data format was the
// given one: 1 for v0.1.0, 2 for v0.2.0 and 3 for v0.3.0. The node advertises no later format, and bootstraps
// clusters as that release did. Unlike the release, it still opens a directory in a later format.
//
// Restarting the node without this setting simulates an upgrade.
func LimitDataFormat(options any, format int) { bridge.OptionsOf(options).UpToFormat(format) }

// BeforeFormat3 makes a node imitate v0.2.0, the last release without Paxos. That release supports data formats 1
// and 2, and creates new clusters in format 1.
func BeforeFormat3(options any) { LimitDataFormat(options, 2) }
