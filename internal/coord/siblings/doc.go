// Package siblings contains pure functions on the concurrent values (siblings) of one key. They determine which
// siblings are live, merge them, and enforce limits on their number and size. The callers are coord, strong and the
// root package.
package siblings
