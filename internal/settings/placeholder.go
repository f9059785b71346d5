package settings

import (
	"fmt"
	"regexp"
	"strings"
)

// placeholder matches text that is only a reference to a variable. A random secret may begin with $ too, so a name
// without brackets counts only if it does not mix upper and lower case.
var placeholder = regexp.MustCompile(`^(` + strings.Join([]string{
	`\$+\{.+\}`, `\$+\(.+\)`, "`.+`", // shells, Compose, Kubernetes and CI services
	`\$+([A-Z_][A-Z0-9_]*|[a-z_][a-z0-9]*_[a-z0-9_]*|[a-z]+)`,
	`%[A-Za-z_][\w.-]*%`, `\$(?i:env):\w+`, // cmd.exe and PowerShell
	`\{\{.+\}\}`, `<%.+%>`, `\(\([\w./ -]+\)\)`, `[#%]?\{[A-Za-z_][A-Za-z_.:]*\d*\}#?`, `%\(\w+\)s`, // templates
	`@[A-Z][A-Z0-9_]*@`, `__[A-Z][A-Z0-9_]*__`, // build scripts
	`<[A-Za-z][\w .-]*>`, // manuals
}, "|") + `)$`)

// IsPlaceholder reports whether a secret is only a reference to a variable, such as ${NAME}, that nothing has expanded.
func IsPlaceholder(secret string) bool {
	// Some readers of environment files keep quotes and carriage returns.
	return placeholder.MatchString(strings.Trim(secret, "\"' \t\r\n"))
}

// CheckSecret returns an error if a secret is a placeholder. fileSetting names the setting that reads the same secret
// from a file. The error does not quote the placeholder, whose default value may be a real secret.
func CheckSecret(secret, fileSetting string) error {
	if !IsPlaceholder(secret) {
		return nil
	}
	return fmt.Errorf("the value is only a placeholder, such as ${NAME}, that was not expanded; give the secret itself. "+
		"If nodes or an archive already use this text, save it in a file and give that as %s, which accepts it with a warning", fileSetting)
}

// SecretFileWarning returns a warning if the secret that a setting has read from a file is a placeholder or is in
// UTF-16, and "" otherwise.
func SecretFileWarning(setting, secret string) string {
	if IsPlaceholder(secret) {
		return setting + " holds only a placeholder, such as ${NAME}, so whoever knows that text has the secret; rotate it"
	}
	return SecretEncodingWarning(setting, secret)
}
