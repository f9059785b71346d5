//go:build !windows

package rig

import "os"

// enableANSIEscapes returns true, because terminals outside Windows support escape sequences without setup.
func enableANSIEscapes(*os.File) bool { return true }
