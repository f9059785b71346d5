//go:build !windows

package main

import "os"

// enableEscapes returns true, because terminals outside Windows support escape sequences without setup.
func enableEscapes(*os.File) bool { return true }
