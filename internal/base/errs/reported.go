package errs

import (
	"fmt"
	"strings"
)

// ReportedBy returns an error of the given kind with another node's message, which may already begin with that kind.
func ReportedBy(node string, kind error, message string) error {
	detail, startsWithKind := strings.CutPrefix(message, kind.Error())
	if !startsWithKind && detail != "" {
		detail = ": " + strings.TrimPrefix(detail, "kvstore: ")
	}
	return fmt.Errorf("%w%s (reported by %s)", kind, detail, node)
}
