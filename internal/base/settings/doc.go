// Package settings reads a node's options from text and files. Options.FromEnv and kvctl share it, so
// that a variable means the same to both.
package settings
