package admin

import (
	"fmt"

	"example.com/kvstore"
)

func judgeLinks(s *kvstore.Status) []finding {
	broken := s.BrokenLinks()
	if len(broken) == 0 {
		return nil
	}
	says := fmt.Sprintf("%s does not reach %s, although both run.", broken[0].From, broken[0].To)
	if len(broken) > 1 {
		says += fmt.Sprintf(" In all, %d links are down.", len(broken))
	}
	return []finding{{warn, says, "If that lasts, check the routes and firewalls between them. Until then, stop only members that are safe to stop."}}
}
