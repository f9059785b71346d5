package settings

import (
	"encoding/pem"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// encode converts text from the Basic Multilingual Plane to e.
func (e wideEncoding) encode(text string) (encoded string) {
	for _, r := range text {
		unit := make([]byte, e.unitBytes)
		if e.unitBytes == 4 {
			e.order.PutUint32(unit, uint32(r))
		} else {
			e.order.PutUint16(unit, uint16(r))
		}
		encoded += string(unit)
	}
	return encoded
}

func writeTempFile(t *testing.T, text string) string {
	file := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	return file
}

func TestWideSecretsKeepTheirBytesAndWarn(t *testing.T) {
	for _, e := range wideEncodings {
		for _, text := range []string{"\ufeffhush hush\r\n", "\ufeffhush\n", "\ufeffhush", "\ufeffпароль\r\n", "hush hush\r\n", "hush"} {
			secret, err := ReadSecretFile(writeTempFile(t, e.encode(text)))
			require.NoError(t, err)
			require.Equal(t, strings.TrimSpace(e.encode(text)), secret)
			require.Contains(t, SecretEncodingWarning("--token", secret), "--token is in "+e.name, "%q", secret)
		}
	}
	require.Equal(t, "UTF-16", wideEncodingOf("\xff\xfehush\r"))
}

func TestOtherSecretsDoNotWarn(t *testing.T) {
	for _, secret := range []string{"", "a", "hush hush", "пароль", string(make([]byte, 32)), "padded" + string(make([]byte, 26))} {
		require.Empty(t, SecretEncodingWarning("--token", secret), "%q", secret)
	}
	random := rand.NewChaCha8([32]byte{})
	secret := make([]byte, 32)
	for range 1000 {
		random.Read(secret)
		require.Empty(t, wideEncodingOf(string(secret)), "%q", secret)
	}
}

func TestPEMFilesWithByteOrderMarks(t *testing.T) {
	block := "\ufeff" + strings.ReplaceAll(string(pem.EncodeToMemory(&pem.Block{Type: "A", Bytes: []byte("content")})), "\n", "\r\n")
	files := []string{block}
	for _, e := range wideEncodings {
		files = append(files, e.encode(block))
	}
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
