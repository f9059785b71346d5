package rig

import (
	"bytes"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// What is painted fits the terminal and loses no word of a result. Only what still changes is painted over.
func TestScreen(t *testing.T) {
	n := service(t, func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte(`{"Metrics": {"Gets": 1234, "WriteBacks": 7}}`))
	})
	_, p := n.state()
	p.cmd = &exec.Cmd{Process: &os.Process{Pid: 4711}}
	for _, size := range [][2]int{{80, 24}, {200, 50}, {50, 12}} {
		width, height := size[0], size[1]
		tr := frontOf(t, settings{}, n)
		var out bytes.Buffer
		s := newScreen(&out, tr, func() (int, int) { return width, height })
		result := strings.Repeat("long ", 30) + "end"
		tr.progress.beginStep("store")
		tr.progress.endStep(result)
		tr.progress.beginStep("read")
		tr.progress.setTotal(10)
		tr.progress.done.Store(5)
		for range maxNotes {
			s.showMessage(result)
		}
		s.paint(false)
		painted := strings.NewReplacer(bold, "", plain, "", clearLine, "", clearBelow, "").Replace(out.String())
		for l := range strings.Lines(painted) {
			require.LessOrEqual(t, len([]rune(l)), width, l)
		}
		require.Less(t, s.lines, height)
		require.Contains(t, strings.Join(strings.Fields(painted), " "), " s "+result+" read ")
		require.Contains(t, out.String(), "4711")
		require.Contains(t, out.String(), tr.front.consoleURL())
		if width >= defaultWidth {
			require.Contains(t, out.String(), "[===============               ] 5 of 10")
		}

		out.Reset()
		tr.progress.endStep("all read")
		s.open()
		s.close()
		require.True(t, strings.HasPrefix(out.String(), hideCursor+"\x1b["), "it moves up first")
		require.NotContains(t, out.String(), "store")
		require.Equal(t, 1, strings.Count(out.String(), "all read"))
		require.True(t, strings.HasSuffix(out.String(), showCursor))
	}
}

func TestWrap(t *testing.T) {
	require.Equal(t, []string{"a: one two", "   three"}, wrapText("a: ", "one two three", 11))
	require.Equal(t, []string{"a: äöüäöüä", "   öü"}, wrapText("a: ", "äöüäöüäöü", 11))
	require.Equal(t, []string{"long head", "one"}, wrapText("long head ", "one", 11))
}
