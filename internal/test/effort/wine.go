package effort

import (
	"os"
	"runtime"
	"testing"
)

// NotUnderWine skips the test under Wine, which sets WINEHOMEDIR in every process. Use it for Windows features that
// Wine lacks.
func NotUnderWine(t testing.TB, reason string) {
	t.Helper()
	if runtime.GOOS == "windows" && os.Getenv("WINEHOMEDIR") != "" {
		t.Skip(reason)
	}
}
