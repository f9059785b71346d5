package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Each source builds for linux/amd64, and must be refused for the other target.
func TestPlantedErrors(t *testing.T) {
	for _, tt := range []struct{ target, file, source, want string }{
		{"linux/386", "p.go", `func f() int { return 1 << 40 }`, "overflows"},
		{"windows/amd64", "p.go", `import "syscall"; func f() { _ = syscall.Flock }`, "undefined: syscall.Flock"},
		{"windows/arm64", "p_test.go", `import "syscall"; func f() { _ = syscall.Flock }`, "undefined: syscall.Flock"},
		{"linux", "p.go", ``, "not a GOOS/GOARCH"},
	} {
		t.Run(tt.target, func(t *testing.T) {
			dir := t.TempDir()
			for name, text := range map[string]string{"go.mod": "module p\ngo 1.27\n", tt.file: "package p\n" + tt.source} {
				if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			c := newChecker(dir)
			if err := c.check("linux/amd64"); err != nil {
				t.Fatal(err)
			}
			if err := c.check(tt.target); err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Fatalf("got %v, want %q", err, tt.want)
			}
		})
	}
}
