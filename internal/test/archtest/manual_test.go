package archtest

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	codeBlock = regexp.MustCompile("(?ms)^ *```(\\w*)\n(.*?)^ *```")
	codeSpan  = regexp.MustCompile("`[^`]*`")
	heading   = regexp.MustCompile(`(?m)^#+ (.*)`)
	link      = regexp.MustCompile(`\]\(([^)#\s]*)#?([^)\s]*)\)`)
	notInSlug = regexp.MustCompile(`[^\pL\pN_ -]`)
)

// texts reads the files of the repository that have one of the extensions, nested modules included.
func texts(t *testing.T, extensions ...string) map[string]string {
	t.Helper()
	tree, all := os.DirFS(root), map[string]string{}
	require.NoError(t, fs.WalkDir(tree, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && name != "." && (entry.Name()[0] == '.' || entry.Name() == "testdata" || entry.Name() == "node_modules"):
			return fs.SkipDir
		case entry.IsDir() || !slices.Contains(extensions, path.Ext(name)):
			return nil
		}
		text, err := fs.ReadFile(tree, name)
		all[name] = strings.ReplaceAll(string(text), "\r\n", "\n")
		return err
	}))
	return all
}

// anchors gives the names by which links reach the headings of a page.
func anchors(page string) (all []string) {
	for _, m := range heading.FindAllStringSubmatch(codeBlock.ReplaceAllString(page, ""), -1) {
		all = append(all, strings.ReplaceAll(notInSlug.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-"))
	}
	return all
}

func TestLinksLeadSomewhere(t *testing.T) {
	pages := texts(t, ".md")
	require.Contains(t, pages, "README.md")
	for name, page := range pages {
		prose := codeSpan.ReplaceAllString(codeBlock.ReplaceAllString(page, ""), "")
		for _, m := range link.FindAllStringSubmatch(prose, -1) {
			file, anchor := m[1], m[2]
			if strings.Contains(file, "://") {
				continue
			}
			target := name
			if file != "" {
				target = path.Join(path.Dir(name), file)
			}
			if _, err := fs.Stat(os.DirFS(root), target); err != nil {
				t.Errorf("%s links to %s, which does not exist", name, target)
			} else if anchor != "" && !slices.Contains(anchors(pages[target]), anchor) {
				t.Errorf("%s links to %s#%s, but there is no such heading", name, target, anchor)
			}
		}
	}
}

// TestTablesAreEven wants as many cells in each row as in the header, without which a table is shown as text.
func TestTablesAreEven(t *testing.T) {
	table := regexp.MustCompile(`(?m)(?:^\|.*\n)+`)
	cells := func(row string) int { return strings.Count(row, "|") - strings.Count(row, `\|`) }
	for name, page := range texts(t, ".md") {
		if name != "README.md" && !strings.HasPrefix(name, "docs/") {
			continue
		}
		for _, rows := range table.FindAllString(codeBlock.ReplaceAllString(page, ""), -1) {
			header, _, _ := strings.Cut(rows, "\n")
			for row := range strings.Lines(rows) {
				assert.Equal(t, cells(header), cells(row), "%s: %s", name, row)
			}
		}
	}
}

// TestNamedPagesExist looks at the pages to which comments, messages and alerts send their readers.
func TestNamedPagesExist(t *testing.T) {
	pages, named := texts(t, ".md"), regexp.MustCompile(`docs/[\w/]+\.md`)
	for name, text := range texts(t, ".go", ".js", ".html", ".yml", ".yaml", ".sh", ".service") {
		for _, page := range named.FindAllString(text, -1) {
			if pages[page] == "" {
				t.Errorf("%s names %s, which does not exist", name, page)
			}
		}
	}
	assert.Contains(t, anchors(pages["docs/troubleshooting.md"]), "damaged-files", "kvctl names this section")
}

func TestTheIndexHasEveryPage(t *testing.T) {
	pages := texts(t, ".md")
	for name := range pages {
		page, inDocs := strings.CutPrefix(name, "docs/")
		if inDocs && page != "README.md" && !strings.Contains(pages["docs/README.md"], "]("+page+")") {
			t.Errorf("docs/README.md has no link to %s", page)
		}
	}
}

// TestRecipesAreTestedCode wants each block of the page in code that has tests, and each function of that code on the page.
func TestRecipesAreTestedCode(t *testing.T) {
	const shop = "examples/shop/shop.go"
	page, code := texts(t, ".md")["docs/recipes.md"], texts(t, ".go")[shop]
	shownTest := texts(t, ".go")["examples/shop/expiry_test.go"]
	blocks := codeBlock.FindAllStringSubmatch(page, -1)
	require.NotEmpty(t, blocks)
	for _, block := range blocks {
		for paragraph := range strings.SplitSeq(block[2], "\n\n") {
			if !strings.Contains(code, paragraph) && !strings.Contains(shownTest, paragraph) {
				t.Errorf("%s lacks this part of docs/recipes.md:\n%s", shop, paragraph)
			}
		}
	}
	for _, function := range regexp.MustCompile(`(?m)^func .*`).FindAllString(code, -1) {
		if !strings.Contains(page, function) {
			t.Errorf("docs/recipes.md does not show %s", function)
		}
	}
}

// TestTroubleshootingQuotesRealMessages looks for the first column of the page's tables in the strings of the product.
func TestTroubleshootingQuotesRealMessages(t *testing.T) {
	// These are worded by crypto/tls and crypto/x509.
	said := []string{"signed by unknown authority", "has expired or is not yet valid", "incompatible key usage", "private key does not match public key"}
	literal := regexp.MustCompile(`"(?:[^"\\\n]|\\.)*"`)
	for name, text := range texts(t, ".go") {
		if !strings.HasSuffix(name, "_test.go") {
			said = append(said, literal.FindAllString(text, -1)...)
		}
	}
	all := strings.Join(said, "\n")
	cells := regexp.MustCompile("(?m)^\\| `[^|]*").FindAllString(texts(t, ".md")["docs/troubleshooting.md"], -1)
	require.NotEmpty(t, cells)
	for _, message := range codeSpan.FindAllString(strings.Join(cells, "\n"), -1) {
		if !strings.Contains(all, strings.Trim(message, "`")) {
			t.Errorf("docs/troubleshooting.md quotes %s, which no message has", message)
		}
	}
}
