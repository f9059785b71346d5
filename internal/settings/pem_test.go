package settings

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"log/slog"
	"math/big"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func encodeBlock(kind string, headers map[string]string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Headers: headers, Bytes: der}))
}

func newKeyPair(t *testing.T) (cert, key string) {
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	certDER, err := x509.CreateCertificate(nil, template, template, public, private)
	require.NoError(t, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(private)
	require.NoError(t, err)
	return encodeBlock("CERTIFICATE", nil, certDER), encodeBlock("PRIVATE KEY", nil, keyDER)
}

func indent(text string) string {
	return "  " + strings.ReplaceAll(strings.TrimSpace(text), "\n", "\n  ") + "\n"
}

func TestIgnoredBlockOfCAFileIsAWarning(t *testing.T) {
	first, key := newKeyPair(t)
	second, _ := newKeyPair(t)
	lines := strings.SplitAfter(second, "\n")
	block, _ := pem.Decode([]byte(second))
	for name, test := range map[string]struct{ rest, want string }{
		"sound":         {second, ""},
		"with a key":    {key, ""},
		"with text":     {"subject=CN = second\n" + strings.TrimSpace(second), ""},
		"open banner":   {"--- BEGIN company roots\n" + second, ""},
		"with banners":  {"--- BEGIN company roots ---\n" + second + "------ END OF FILE ------\n", ""},
		"CRLF":          {strings.ReplaceAll(second, "\n", "\r\n"), ""},
		"commented out": {"# " + strings.Join(lines, "# "), ""},
		"indented":      {indent(second), "1 of 2"},
		"cut off":       {second[:100], "1 of 2"},
		"cut, and more": {second[:100] + "\n" + first, "1 of 3"},
		"line missing":  {lines[0] + strings.Join(lines[2:], ""), "1 of 2"},
		"joined":        {strings.TrimSpace(second) + second, "2 of 3"},
		"DER":           {string(block.Bytes), "1 of 2"},
		"long dashes":   {strings.ReplaceAll(second, "-----", "—–"), "1 of 2"},
		"no dashes":     {strings.ReplaceAll(second, "-----", ""), "1 of 2"},
		"hard spaces":   {strings.ReplaceAll(second, " ", "\u00a0"), "1 of 2"},
		"bare base64":   {strings.Join(lines[1:len(lines)-2], ""), "1 of 2"},
		"UTF-16":        {inUTF16(t, "\ufeff"+second)[0], "1 of 2"},
		"request":       {strings.ReplaceAll(second, "CERTIFICATE", "CERTIFICATE REQUEST"), ""},
		"Latin-1 text":  {"subject=M\xfcller\n" + second + "\x00", ""},
		"other type":    {strings.ReplaceAll(second, "CERTIFICATE", "TRUSTED CERTIFICATE"), "1 of 2"},
	} {
		t.Run(name, func(t *testing.T) {
			var log strings.Builder
			var warnings Warnings
			file := writeTempFile(t, first+test.rest)
			current, err := NewCAReloader(slog.New(slog.NewTextHandler(&log, nil)), &warnings, "setting", file)
			require.NoError(t, err)
			if test.want == "" {
				require.Empty(t, warnings.All())
				return
			}
			require.Len(t, warnings.All(), 1)
			require.Contains(t, warnings.All()[0], file)
			require.Contains(t, warnings.All()[0], test.want+" certificates cannot be read")
			require.Equal(t, 1, strings.Count(log.String(), "WARN"))

			before := current()
			renewed, _ := newKeyPair(t)
			require.NoError(t, os.WriteFile(file, []byte(renewed+test.rest), 0o600))
			require.False(t, before.Equal(current()))
			require.NoError(t, os.WriteFile(file, []byte(first+second), 0o600))
			require.Empty(t, warnings.All())
		})
	}
}

func TestTextAppendedToUTF16IsAWarning(t *testing.T) {
	cert, _ := newKeyPair(t)
	for _, file := range inUTF16(t, "\ufeff"+cert) {
		require.Empty(t, IgnoredCertificatesWarning("ca.crt", ToUTF8([]byte(file))))
		require.Contains(t, IgnoredCertificatesWarning("ca.crt", ToUTF8([]byte(file+cert))), "ca.crt")
	}
}

func TestErrorNamesUnusableKey(t *testing.T) {
	cert, key := newKeyPair(t)
	_, otherKey := newKeyPair(t)
	encrypted := map[string]string{"Proc-Type": "4,ENCRYPTED", "DEK-Info": "AES-128-CBC,00"}
	for _, test := range []struct{ cert, key, want string }{
		{cert, encodeBlock("ENCRYPTED PRIVATE KEY", nil, []byte("x")), "is encrypted"},
		{cert, encodeBlock("EC PRIVATE KEY", encrypted, []byte("x")), "is encrypted"},
		{cert, encodeBlock("OPENSSH PRIVATE KEY", nil, []byte("x")), "failed to parse private key"},
		{cert, encodeBlock("PUBLIC KEY", nil, []byte("x")), "[PUBLIC KEY]"},
		{cert, encodeBlock("PRIVATE KEY", nil, []byte("x")), "failed to parse private key"},
		{cert, otherKey, "private key does not match public key"},
		{cert, "\n", "failed to find any PEM data in key input"},
		{cert, "\x30\x2e\x02", "failed to find any PEM data in key input"},
		{cert, indent(key), "failed to find any PEM data in key input"},
		{cert, key[:50], "failed to find any PEM data in key input"},
		{key, cert, "may have been switched"},
	} {
		keyFile := writeTempFile(t, test.key)
		_, err := NewCertificateReloader(slog.New(slog.DiscardHandler), nil, "setting", writeTempFile(t, test.cert), keyFile)
		require.ErrorContains(t, err, test.want)
		require.ErrorContains(t, err, keyFile)
	}
}

// A pipe is empty when it is read a second time.
func TestFileThatIsReadOnceMayBeEmptyAfterwards(t *testing.T) {
	cert, _ := newKeyPair(t)
	file := writeTempFile(t, cert)
	warnings := Warnings{ReadOnce: true}
	current, err := NewCAReloader(slog.New(slog.DiscardHandler), &warnings, "setting", file)
	require.NoError(t, err)
	require.NoError(t, os.Truncate(file, 0))
	require.Empty(t, warnings.All())
	require.NotNil(t, current())
}
