package kvstore

import (
	"log/slog"

	"example.com/kvstore/internal/base/access"
	"example.com/kvstore/internal/base/outlet"
)

// A Grant gives some clients some rights: see Options.Grants. All who have one may ask for the status
// and the metrics, and one without prefixes sees nothing else.
type Grant struct {
	// Name stands for its holders in the audit log. Each grant has its own.
	Name string
	// Tokens are the secrets of its holders; several, so that one can replace another.
	Tokens []string
	// Subject admits verified client certificates that have this URI, DNS name or common name. "*" is for
	// those that no other grant names.
	Subject string
	// Read and Write are prefixes of keys, and of the names of groups; "" is that of all, and one with a
	// * is refused. A key in a group goes by the group alone. Neither right includes the other, and a write
	// that tells what the key holds, such as a condition, an Update or a lock, needs both.
	Read, Write []string
	// Admin allows changes of the members, repairs and backups. It gives no right to any key.
	Admin bool
}

// SetGrants replaces the grants of this node, for its clients and for the servers of packages gateway,
// admin and resp. Every later call is judged by the new ones. Within two seconds the connections and
// watches end that have lost their right, and no others.
//
// From the first call on the node takes no caller without credentials, even if grants is empty. Grants
// are not stored, and not sent to other members; Status tells if theirs differ. After an ErrInvalid the
// earlier ones stay, and Status.GrantsFault tells so until a later call succeeds.
func (db *DB) SetGrants(grants []Grant) error {
	if db.life.Closing.Load() {
		return ErrClosed
	}
	return db.access.Set(accessGrants(grants))
}

func accessGrants(grants []Grant) []access.Grant {
	all := make([]access.Grant, len(grants))
	for i, g := range grants {
		all[i] = access.Grant(g)
	}
	return all
}

// initAccessControl makes the judge. Without Options.Audit it writes to log, which must not lead to RecentLog:
// refusals name keys, and the console shows that to callers who may see none.
func (db *DB) initAccessControl(log *slog.Logger) error {
	o := &db.opts
	if o.Audit != nil {
		log = o.Audit
	}
	log, db.audit = outlet.Logger(log)
	db.access = access.New(log, string(o.ClusterKey), o.ClientToken, o.SecondClientToken, o.AdminToken, o.SecondAdminToken)
	if o.Grants == nil {
		return nil
	}
	return db.access.Set(accessGrants(o.Grants))
}

// droppedAuditLines counts those that were omitted, and those that a log of their own did not take.
func (db *DB) droppedAuditLines() uint64 {
	_, dropped := db.access.Refusals()
	if db.audit != db.log {
		dropped += db.audit.Dropped()
	}
	return dropped
}
