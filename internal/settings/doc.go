// Package settings parses a node's options from environment variables, flags and files. Options.FromEnv and kvctl
// share it, so that a variable means the same to both.
package settings
