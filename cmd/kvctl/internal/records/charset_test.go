package records

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/encoding/htmlindex"
)

func TestUTF8IsNotGarbled(t *testing.T) {
	const cities = "zoë,Köln\nanna,Malm\xc3\n"
	for _, start := range []string{"key,value\n", strings.Repeat("a,1\n", sampleBytes)} {
		got := summary(strings.NewReader(start+cities), Options{Charset: charmap.Windows1252})
		require.True(t, strings.HasSuffix(got, ErrWrongCharset.Error()))
		require.False(t, strings.Contains(got, "zo"))
	}
	require.Equal(t, "zoë=Köln !2", summary(strings.NewReader(bom+cities), Options{Charset: charmap.Windows1252}))
}

func TestCharsetIsAdvisedOnlyWhereItHelps(t *testing.T) {
	for text, want := range map[string]error{
		"anna,Malm\xc3\nzoë,Köln\n":                 errDamagedUTF8,
		`{"key":"zoë","value":"Köln ` + "\xc3\"}\n": errDamagedUTF8,
		bom + "zo\xeb,K\xf6ln\n":                    errDamagedUTF8,
		"zo\xeb,K\xf6ln\n":                          errNotUTF8,
	} {
		_, err := readFirst(text, Options{})
		require.ErrorContains(t, err, want.Error(), text)
	}
}

func TestOtherCharsetsAreNotTakenForUTF8(t *testing.T) {
	for name, value := range map[string]string{
		"windows-1252": "Größe “L”", "windows-1251": "Київ, Україна", "gbk": "你好，联通的国家", "shift_jis": "東京都の天気", "euc-kr": "서울특별시",
	} {
		charset, err := htmlindex.Get(name)
		require.NoError(t, err)
		text, err := charset.NewEncoder().String("a\t" + value + "\n")
		require.NoError(t, err)
		require.Equal(t, "a="+value, summary(strings.NewReader(text), Options{Charset: charset}))
	}
}
