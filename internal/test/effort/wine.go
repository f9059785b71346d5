package effort

import (
	"os"
	"runtime"
	"testing"
)

// SkipUnderWine skips the test under Wine, which sets WINEHOMEDIR in every process. Use it for Windows features that
// Wine lacks.
func SkipUnderWine(t testing.TB, reason string) {
	t.Helper()
	if runtime.GOOS == "windows" && os.Getenv("WINEHOMEDIR") != "" {
		t.Skip(reason)
	}
}
