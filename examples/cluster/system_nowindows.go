//go:build !windows

package main

import "os"

// enableEscapes reports that the terminal obeys escape sequences, which it does unasked here.
func enableEscapes(*os.File) bool { return true }
