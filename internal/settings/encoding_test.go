package settings

import (
	"encoding/pem"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/text/encoding/unicode"
)

// inUTF16 returns text in both byte orders.
func inUTF16(t *testing.T, text string) (files []string) {
	for _, order := range []unicode.Endianness{unicode.LittleEndian, unicode.BigEndian} {
		file, err := unicode.UTF16(order, unicode.IgnoreBOM).NewEncoder().String(text)
		require.NoError(t, err)
		files = append(files, file)
	}
	return files
}

func writeTempFile(t *testing.T, text string) string {
	file := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	return file
}

func TestWideSecretsKeepTheirBytesAndWarn(t *testing.T) {
	for _, text := range []string{"\ufeffhush hush\r\n", "\ufeffhush\n", "\ufeffhush", "\ufeffпароль\r\n"} {
		for _, file := range inUTF16(t, text) {
			secret, err := ReadSecretFile(writeTempFile(t, file))
			require.NoError(t, err)
			require.Equal(t, strings.TrimSpace(file), secret)
			require.Contains(t, SecretEncodingWarning("--token", secret), "--token is in UTF-16", "%q", secret)
		}
	}
	// A shell drops the zero bytes when it reads the file into a variable.
	require.Contains(t, SecretEncodingWarning("--token", "\xff\xfehush\r"), "UTF-16")
}

func TestOtherSecretsDoNotWarn(t *testing.T) {
	for _, secret := range []string{"", "a", "hush hush", "пароль", string(make([]byte, 32)), "padded" + string(make([]byte, 26))} {
		require.Empty(t, SecretEncodingWarning("--token", secret), "%q", secret)
	}
	random := rand.NewChaCha8([32]byte{})
	secret := make([]byte, 32)
	for range 1000 {
		random.Read(secret)
		require.Empty(t, SecretEncodingWarning("--token", string(secret)), "%q", secret)
	}
}

func TestPEMFilesWithByteOrderMarks(t *testing.T) {
	block := "\ufeff" + strings.ReplaceAll(string(pem.EncodeToMemory(&pem.Block{Type: "A", Bytes: []byte("content")})), "\n", "\r\n")
	files := append(inUTF16(t, block), block)
	countBlocks := func(_ []string, pems [][]byte) (n int, _ error) {
		for b, rest := pem.Decode(pems[0]); b != nil && string(b.Bytes) == "content"; b, rest = pem.Decode(rest) {
			n++
		}
		return n, nil
	}
	for _, text := range files {
		// The file is a chain, concatenated from two.
		blocks, err := newPEMReloader(nil, nil, "setting", countBlocks, writeTempFile(t, text+text))
		require.NoError(t, err)
		require.Equal(t, 2, blocks(), "%q", text)
	}
}
