package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"

	"example.com/kvstore"
)

const shopYAML = shopItem + "...\n"

const shopItem = `- name: shop
  tokens:
    - hush-1
  read: [cart/, ""]
  write:
    - cart/
`

var shopGrants = []kvstore.Grant{{Name: "shop", Tokens: []string{"hush-1"}, Read: []string{"cart/", ""}, Write: []string{"cart/"}}}

func TestGrantsInYAMLAndJSON(t *testing.T) {
	indented, err := json.MarshalIndent(shopGrants, "", "\t")
	require.NoError(t, err)
	for _, text := range []string{shopYAML, shopItem + "...", shopYAML + "\n# the end\n", "\ufeff" + strings.ReplaceAll(shopYAML, "\n", "\r\n"), string(indented), strings.ReplaceAll(string(indented), "/", `\/`)} {
		grants, err := parseGrants([]byte(text), nil)
		require.NoError(t, err, text)
		require.Equal(t, shopGrants, grants)
	}
}

func TestFaultyGrantsNameTheirLine(t *testing.T) {
	for more, want := range map[string]string{
		"    -\n":                                   "line 7: write: give a string",
		"  hush-2: x\n":                             "line 7: no such field",
		"  read: []\n":                              "line 7: read: it is given twice",
		"  admin: yes please\n":                     "line 7: admin: use true or false",
		"- name: b\n":                               "line 7: the grant has neither",
		"- name: b\n  tokens: hush-2\n":             "line 8: tokens: give a list",
		"- name: b\n  tokens: [\"hush-2\n":          "line 8: the syntax is wrong",
		"    - cart/*\n":                            "line 7: write: a prefix is not a pattern",
		"- name: b\n  tokens:\n  - x\n  - hush-1\n": `line 10: tokens: the grant "shop" has this token too`,
		"- name: b\n  tokens: [hush-admin]\n":       "line 8: tokens: this is also the node's",
		"- tokens: []\n":                            "line 7: name: give a name",
		"---\n[]\n":                                 "line 7: the file has a second document",
		"...\n- name: b\n":                          "use YAML or JSON",
	} {
		_, err := parseGrants([]byte(shopItem+more+"...\n"), []string{"hush-admin"})
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), "hush")
	}
}

func TestSyntaxErrorsNameALineAndNoSecret(t *testing.T) {
	indented, err := json.MarshalIndent(slices.Concat(shopGrants, shopGrants), "", "  ")
	require.NoError(t, err)
	for _, sound := range []string{"# for the shop\n" + shopItem + shopYAML, string(indented)} {
		lines := slices.Collect(strings.Lines(sound))
		for i := range lines {
			for _, faulty := range []string{"  @hush\n", "  ]]]} hush\n", "  \"hush\" \"a\"\n", "  : : :\n", "\xff\n", "  a: *hush\n"} {
				text := strings.Join(slices.Insert(slices.Clone(lines), i, faulty), "")
				if yaml.Unmarshal([]byte(text), new(yaml.Node)) != nil { // some of them continue a text
					_, err := parseGrants([]byte(text), nil)
					require.Regexp(t, `^line [1-9]\d*: the syntax is wrong`, err, text)
					require.NotContains(t, err.Error(), "hush")
				}
			}
		}
	}
	// The parser names the faulty line 13, or a line next to the start of the list or map that contains it.
	for faulty, line := range map[string]int{
		" admin: true\n": 12, "\tadmin: true\n": 12, "  admin true\n": 13, "  subject: a: b\n": 13, "  subject: 'a\n": 13,
	} {
		_, err := parseGrants([]byte(shopItem+shopItem+faulty+shopYAML), nil)
		require.ErrorContains(t, err, fmt.Sprintf("line %d: the syntax is wrong", line), faulty)
	}
}

func TestNoPartOfAFileIsTakenForTheWhole(t *testing.T) {
	for _, whole := range []string{
		shopItem + "# and so on ...\n- {name: b, tokens: [x]}\n- name: c\n  tokens:\n  - ...\n...",
		"[\n{name: a, tokens: [x]},\n{name: b, tokens: []}\n]",
	} {
		_, err := parseGrants([]byte(whole), nil)
		require.NoError(t, err)
		for n := range len(whole) {
			_, err := parseGrants([]byte(whole[:n]), nil)
			require.Error(t, err, whole[:n])
		}
	}
	_, err := parseGrants([]byte(shopItem), nil)
	require.ErrorContains(t, err, `line 6: the file may be truncated; if it is complete, end it with a line of three dots`)
}

func TestTheLastGoodGrantsStay(t *testing.T) {
	dir := t.TempDir()
	c := config{grants: grantsFile{name: filepath.Join(dir, "grants")}}
	f := &c.grants
	write := func(name, text string) { require.NoError(t, os.WriteFile(name, []byte(text), 0o600)) }
	settle := func() (bool, error) {
		changed, err := f.poll()
		require.False(t, changed || err != nil, "one reading may be of a file that is being written")
		return f.poll()
	}
	require.ErrorContains(t, c.loadGrants(), "--grants")
	write(f.name, shopYAML)
	require.NoError(t, c.loadGrants())
	for _, text := range []string{"", "# soon\n", `[{"name": "shop", "tok`, "name: shop\n", "- {name: a, tokens: [x]}\n"} {
		write(f.name, text)
		_, err := settle()
		require.ErrorContains(t, err, "grants: line 1: ")
		_, err = settle()
		require.NoError(t, err, "it is told once")
	}
	require.NoError(t, os.Remove(f.name))
	if err := os.Symlink(filepath.Join(dir, "next"), f.name); err != nil {
		t.Skip(err)
	}
	_, err := settle()
	require.Error(t, err)
	require.Equal(t, shopGrants, f.grants)

	write(filepath.Join(dir, "next"), "[]")
	changed, err := settle()
	require.NoError(t, err)
	require.True(t, changed)
	require.Equal(t, []kvstore.Grant{}, f.grants)
}

func FuzzGrants(f *testing.F) {
	for _, text := range []string{shopYAML, "- &a {name: a, tokens: &t [x]}\n- *a\n- {name: b, tokens: *t}\n...\n", "&a [*a]", "---", "\xff"} {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		grants, err := parseGrants(text, nil)
		if err != nil {
			require.Regexp(t, `^line \d+: `, err.Error())
		} else {
			require.NotNil(t, grants)
		}
	})
}

func TestGrantsInAnyEncoding(t *testing.T) {
	want := []kvstore.Grant{{Name: "shop", Tokens: []string{"secret"}, Read: []string{"\U0001F6D2/", `\ud83d\uded2`}}}
	for _, text := range []string{
		`[{"name": "shop", "tokens": ["secret"], "read": ["\ud83d\uDED2\/", "\\ud83d\\uded2"]}]`,
		"- name: shop\r\n  tokens: [secret]\r\n  read: [\U0001F6D2/, '\\ud83d\\uded2']\r\n...\r\n",
	} {
		for _, e := range []encoding.Encoding{unicode.UTF8, unicode.UTF8BOM, unicode.UTF16(unicode.LittleEndian, unicode.UseBOM), unicode.UTF16(unicode.BigEndian, unicode.UseBOM)} {
			file, err := e.NewEncoder().Bytes([]byte(text))
			require.NoError(t, err)
			grants, err := parseGrants(file, nil)
			require.NoError(t, err, e)
			require.Equal(t, want, grants, e)
		}
	}
}
