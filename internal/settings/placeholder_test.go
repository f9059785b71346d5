package settings

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPlaceholdersAreRefused(t *testing.T) {
	for _, text := range []string{
		"${KEY}", "${key:-hush}", "${env:KEY}", "$${KEY}", "${{ secrets.KEY }}", "$(KEY)", "$(cat /run/key)", "`cat key`", "$KEY",
		"$cluster_key", "%KEY%", "$env:KEY", "{{ .Values.key }}", "{{key}}", "<%= key %>", "((key))", "#{Key}#", "%(key)s", "@KEY@",
		"__KEY__", "<your token>", `"${KEY}"`, " '$(KEY)'\r\n",
	} {
		err := CheckSecret(text, "--token-file")
		require.ErrorContains(t, err, "--token-file", text)
		require.NotContains(t, err.Error(), "hush")
		require.Contains(t, SecretFileWarning("--token-file", text), "placeholder", text)
	}
}

func TestSecretsThatResemblePlaceholdersAreAccepted(t *testing.T) {
	for _, text := range []string{"", "$", "KEY", "$Xk3jD9aLq", "$2b$12$abc", "pa$$word", "a${KEY}", "${KEY}5f1c", "%a!b%", "<3x!>"} {
		require.NoError(t, CheckSecret(text, "--token-file"), text)
		require.Empty(t, SecretFileWarning("--token-file", text), text)
	}
}
