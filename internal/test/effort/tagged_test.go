//go:build system || invariants

package effort

func init() { builtWithSystemTag = true }
