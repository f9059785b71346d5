package effort

import (
	"os"
	"runtime"
	"testing"
)

// NotUnderWine skips a test that needs what Windows has and Wine lacks. Wine sets the variable for every process.
func NotUnderWine(t testing.TB, reason string) {
	t.Helper()
	if runtime.GOOS == "windows" && os.Getenv("WINEHOMEDIR") != "" {
		t.Skip(reason)
	}
}
