// Package siblings works on the values that one key holds side by side: which are alive, what they
// merge to, and how many there may be. It is pure; coord, strong and the root call it.
package siblings
