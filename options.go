package kvstore

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/base/settings"
	"example.com/kvstore/lsm"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/transport"
)

// Limits of the options, refused by Open when broken.
const (
	MaxPartitions = 1 << 16
	MaxReplicas   = 16
)

// A SyncPolicy says when a write is acknowledged: see lsm.SyncPolicy.
type SyncPolicy = lsm.SyncPolicy

// These policies have no interval.
var (
	// SyncAlways acknowledges a write when it is on disk (group commit). The
	// default.
	SyncAlways = lsm.SyncAlways
	// SyncNever acknowledges a write when it is in the log's buffer and leaves the
	// rest to the operating system. See SyncEvery for what a node may lose with it.
	SyncNever = lsm.SyncNever
)

// SyncEvery acknowledges a write when it is in the log's buffer and syncs the
// log every d. With d of zero or less it is SyncAlways.
//
// A member that crashes may then lack the writes that it acknowledged last. After its
// restart it answers no reads until it has caught up from N−W+1 owners that lost nothing,
// W being the majority. A write is lost if all owners that had it crash before they sync.
// After a power cut at all owners they wait for each other, serve what they have left, and
// tell EventListener.Healed.
func SyncEvery(d time.Duration) SyncPolicy { return lsm.SyncEvery(d) }

// Options are the settings of a node. The zero value of every field is its
// default, and Open works with nil. Open copies the struct and never writes to
// it.
type Options struct {
	// What every node of a cluster needs.

	// NodeID names this node in the cluster; default: 16 random hexadecimal
	// digits, kept in the directory. It can't change later. An empty directory with the
	// name of a member that is dead takes its place.
	NodeID string
	// Listen is the address to take peers' connections on, "host:port"; port 0
	// picks one. Default none: a single node that nobody can reach. An address
	// that is not loopback needs ClusterKey or TLS; one that stands for all of
	// the machine's needs Advertise.
	Listen string
	// Advertise is the address that peers are told to use; default: the
	// address listened on. Port 0 stands for the port listened on. A node that the
	// others cannot reach there does not become a member. "auto" takes the machine's address that is neither
	// loopback nor link-local, IPv4 first; Open fails if there are several.
	Advertise string
	// Seeds are nodes to join through: "host:port", "dns://name:port" or
	// "srv://name". They are retried for ever; the own address may be among them. A node
	// may join at any time, and gets its share of the data. One whose seeds are members of
	// different clusters joins none.
	Seeds []string
	// Expect forms one cluster when so many of the nodes that Seeds name see each other and
	// none is a member of one. Give all nodes the same Seeds, Expect, N, Partitions and
	// SloppyQuorum. Nobody is ready before, and all nodes that answer then become members,
	// though only seeds count. Seeds that do not answer are waited for 5 s more.
	//
	// The best value is the number of seeds. It must be more than half of them: Open refuses
	// less, and where names stand for too many the node waits and Ready says so. It may stay
	// set, but Expect nodes with empty directories that reach no member form a new cluster.
	// It excludes Bootstrap. Default 0: a node with Seeds only joins.
	Expect int
	// Logger gets what an operator should know; nil is silent. Values are
	// never logged. A handler that is slow or hangs does not hold the node up: lines wait for it,
	// and those beyond 4,096 are dropped and counted in Metrics.DroppedLogLines.
	Logger *slog.Logger

	// Instances that come and go: see docs/service.md. Owners, Persistent and ReplaceAfter take effect
	// once all live members have the same. In an older cluster that begins format 4, for good.

	// Owners is how many instances of each data centre keep data and vote, at least N. The others are
	// standbys, which only coordinate calls. One of them takes over when an owner calls Shutdown or
	// stays dead. It implies Rejoin, needs an N of 3 or more, and excludes Bootstrap and SloppyQuorum.
	// With Expect, all seeds must answer before a cluster is formed, however many they are.
	//
	// Default 0: all members but proxies keep data, and none is removed unless you ask for it.
	Owners int
	// Persistent promises that directories outlive their instances, so that an owner keeps its data
	// when it stops. Without Owners that is taken for granted.
	Persistent bool
	// ReplaceAfter is how long a dead member keeps its place if Owners is set; default 5 minutes. Keys
	// have one replica less for that long. Too short a time copies an owner's data at each reboot.
	// An owner is replaced sooner if the stop of another one, or the Health of a new instance, waits for that.
	ReplaceAfter time.Duration
	// StopWithin is the platform's grace period, from asking an instance to stop to killing it; default
	// 30 s. The Limit "handover" warns when an owner has too much data for it.
	StopWithin time.Duration

	// Surviving the loss of all disks: see docs/backup.md.

	// Archive keeps an encrypted copy of the cluster in a bucket, about a second behind; default none. It takes a
	// quarter of MemoryBytes, up to 64 MiB.
	Archive *Archive
	// RestoreFrom gives a new cluster, of any size, the data of an archive or of backups.
	RestoreFrom *RestoreFrom

	// Security. A Listen address beyond loopback needs ClusterKey or TLS.

	// ClusterKey is a secret that all nodes share, at least 16 bytes; it
	// authenticates connections and does not encrypt them.
	ClusterKey []byte
	// TLS does both. It needs a certificate and an authority of your own, as Certificates and
	// RootCAs or from GetConfigForClient, which may read them anew for each connection.
	// What is set for one direction does for the other. docs/security.md has the usual set-ups.
	TLS *tls.Config
	// ClientToken is a secret with which clients (package client) read and write keys, at the
	// Listen address. AdminToken also lets them change the members, repair, and write
	// checkpoints. Use long random ones, which differ from each other and from ClusterKey.
	//
	// Only a node on loopback without ClientToken, ClusterKey and TLS takes clients that have no
	// credentials. On loopback all clients are administrators unless AdminToken is set.
	// White space around a token, or around ClusterKey, does not count.
	ClientToken, AdminToken string
	// SecondClientToken and SecondAdminToken are taken as well, so that a token can be replaced
	// without refusing a client: give all nodes both, then all clients the new one, then all nodes
	// only that.
	SecondClientToken, SecondAdminToken string
	// ClientCAs are authorities whose certificates count as ClientToken. It needs TLS. Use
	// others than those of the nodes, whose certificates make their holders members.
	ClientCAs *x509.CertPool
	// GetClientCAs gives ClientCAs anew for each connection, so that an authority can be added or
	// withdrawn while the node runs. It is called from many goroutines; nil admits no certificate.
	GetClientCAs func() *x509.CertPool
	// Grants give further tokens, and certificates, rights to some keys only. They hold for clients and
	// for the servers of packages gateway, admin and resp. DB.SetGrants replaces them. The tokens above
	// keep their rights. Unless Grants is nil, a caller without a token needs a certificate that a grant
	// names, also on loopback. All nodes should have the same.
	Grants []Grant
	// Audit gets a line for each administration by a client and each change of the grants, at the level
	// Info, and a warning for each refusal, up to 1,000 a minute. Lines have the grant's name and the
	// caller's address, and never a token or a value. Those that are left out, or find the handler too slow,
	// are counted in Metrics.DroppedAuditLines. Default: Logger.
	Audit *slog.Logger

	// Forming and joining a cluster: the rarer cases.

	// Cluster is the cluster's name. Nodes with different names refuse each
	// other. Default "kvstore".
	Cluster string
	// Rejoin lets a node whose directory is of no use to its cluster any more join again as an
	// empty one: it has left, was removed, or another directory has taken its place. The old data
	// is never served. It is moved to the subdirectory "former", in place of what was there. It
	// may always be set, and does nothing at a member. Open waits a moment for the members to tell;
	// a node that learns it only later fails with ErrReopen.
	//
	// Default off: Ready fails with ErrJoinRefused.
	Rejoin bool
	// Bootstrap forms a new cluster if the node has no data and none of its Seeds is a member
	// of one: at once when all answer or refuse the connection, after 5 s when some are silent.
	// A seed that runs and does not accept this node's key or certificate is waited for. It
	// may stay set: a node that lost its disk joins the others, if one of them runs. Set it at
	// one node only: two that are started at the same time form two clusters. Without it a node
	// with Seeds waits for one of them. A node without Seeds is its own first member.
	//
	// Prefer Expect. A first member that has lost its disk and reaches no other serves as a second
	// cluster until one calls it, and then stops with ErrJoinRefused, which says how it joins them.
	Bootstrap bool

	// Consistency and durability.

	// Read and Write are the levels of calls that name none; default Quorum.
	Read, Write Consistency
	// Conflicts says what becomes of values written concurrently: LastWriterWins
	// (the default), KeepSiblings or MergeFunc(fn). All nodes should have the same.
	Conflicts Resolver
	// Sync says when a write is durable on one node; default SyncAlways.
	Sync SyncPolicy
	// SloppyQuorum allows Sloppy writes, which count hints. It is fixed when the cluster is
	// formed. Tombstones are then forgotten only while all members are up, not only a key's owners.
	SloppyQuorum bool

	// Where the replicas go.

	// N is the number of replicas of a key in each data centre, at most 16; default 3,
	// capped by the number of nodes there. A key has at most 64 in all of them together: a
	// node that would make them more is refused. Those that form the cluster set N; later
	// only DB.Change changes it, and Open refuses a new value that is not the cluster's.
	N int
	// Zone and DataCenter place the node. Each data centre has N replicas of every key,
	// in distinct zones first. Zones of unequal size load their nodes unequally. The
	// levels LocalOne, LocalQuorum and EachQuorum are about data centres. A member's
	// DataCenter cannot change unless it is the only one; for Zone see Weight.
	Zone, DataCenter string
	// Weight is this node's share of the data relative to the others'; default
	// 1. Proxy makes a member that owns nothing and only coordinates.
	//
	// A member that starts with another Weight, Proxy or Zone than last time asks for that change,
	// and the data moves. Values that are the same as last time do not undo a DB.Change.
	Weight float64
	Proxy  bool
	// Partitions is Q, a power of two up to 65536; default 4096. It is fixed when the cluster
	// is formed. More give a finer balance, and cost about 5 bytes each in every epoch.
	Partitions int
	// MoveBytesPerSecond caps the rate at which data comes to this node in a change of the
	// members; default none. With or without it, a move yields to clients.
	MoveBytesPerSecond int64

	// Memory and disk.

	// MemoryBytes is the budget for this node's memtables, record cache, log
	// buffers, indexes and filters of tables, and send queues together; default a
	// quarter of what the process has (the least of the machine's memory, its container's
	// limit and GOMEMLIMIT), at most 1 GiB; at least 1 MiB. The larger it is the fewer
	// reads go to tables. Indexes and filters may take nearly half of it: about 2 bytes a
	// key with values of 100 bytes, 8 with values of 1 kB. Beyond that a get reads twice.
	// lsm.Options says how it is divided. A peer that is slow to take what is sent
	// may hold a 64th more, at least 16 MiB, and below 64 MiB the process itself
	// takes more than is left. It bounds the size of log segments
	// and of the reserve for a full volume as well, which grow with what is written: beyond
	// its data a node takes some MB of disk at first, and up to about a quarter of MemoryBytes.
	MemoryBytes int64
	// HintBytes bounds what this node keeps on disk, for each other node, of
	// writes that it missed; default 64 MiB. What is above, or came while the log was
	// behind with clients' writes, is found by comparing replicas when the node is back,
	// which takes longer.
	HintBytes int64
	// WatchBytes bounds the memory for the keys and values that are watched at this node, by its
	// clients too; default 64 MiB. Watches of the same keys share theirs. One that would take
	// more ends with ErrOverloaded.
	WatchBytes int64
	// ColdDir is a second directory, on a volume that may be larger and slower, for tables
	// whose newest record is older than ColdAfter (default 7 days), and which are seldom
	// merged. Reads of them take as long as that volume does. A node that has used it
	// needs it at every start; several nodes may share one. Default none.
	ColdDir   string
	ColdAfter time.Duration
	// ColdBottom keeps the bulk of the data in ColdDir whatever its age, and less than a quarter in
	// the node's directory, also while keys are overwritten. ColdDir then gets six or seven bytes for
	// each new one, and serves most uncached reads. It may change at any start.
	ColdBottom bool
	// Zstd has the bulk of the data, which is seldom rewritten, compressed with Zstandard instead of
	// S2. Text and JSON take less disk, and merges and uncached reads more CPU. It may change at any
	// start, and applies to tables as they are merged.
	Zstd bool

	// Limits and timing.

	// MaxKeyBytes (default 4 KiB, at most 65,535) and MaxValueBytes (default
	// 1 MiB, at most 8 MiB) bound what Put takes.
	MaxKeyBytes, MaxValueBytes int
	// MaxRequest caps the duration of every request; default 10 s. A context's
	// deadline shortens it. All nodes need the same: what comes to an owner later
	// than that may be refused, since deletes as old are being forgotten.
	MaxRequest time.Duration
	// MaxClockOffset is how far ahead of the own clock a peer's stamp may be
	// before it is refused; default 500 ms. A node whose clock is further than that from
	// most others' has another member coordinate its calls, which costs a hop. All nodes
	// need the same.
	MaxClockOffset time.Duration
	// GossipInterval is the time between rounds of gossip; default 1 s. Shorter
	// finds failures sooner and costs traffic in proportion.
	GossipInterval time.Duration
	// SuspectAfter is how long a silent member is suspected before it counts as
	// dead; default 5 s.
	SuspectAfter time.Duration

	// Following what the node does.

	// Events are called as things happen; see EventListener.
	Events *EventListener

	// Parts to plug in, for tests and special homes.

	// FS holds the data; default the operating system's, or one in memory when
	// Open's dir is "".
	FS vfs.FS
	// Transport carries messages between nodes; default TCP. Listen, Advertise
	// and Seeds are then addresses in its words.
	Transport transport.Transport
	// Clock gives the wall time for stamps and deadlines; default the system's.
	Clock func() time.Time
	// Seed makes the node's random choices repeatable; 0 draws one.
	Seed uint64

	upToFormat       int      // for this module's tests: see package older
	abandoned        bool     // the start before this one has ended with cluster.ErrAbandoned
	unknownVariables []string // a sentence for each variable that FromEnv did not know, or could not apply
	missingArchive   string   // a sentence, if FromEnv has found signs of an archive but no URL

	doubts *settings.Doubts // of whoever has read the settings, or nil
}

// withDefaults returns a copy with every default filled in.
func (o *Options) withDefaults(dir string) Options {
	e := *o
	setDefault(&e.Cluster, "kvstore")
	setDefault(&e.N, 3)
	setDefault(&e.Read, Quorum)
	setDefault(&e.Write, Quorum)
	setDefault(&e.Partitions, 4096)
	setDefault(&e.Weight, 1)
	if e.Proxy {
		e.Weight = 0
	}
	e.Rejoin = e.Rejoin || e.Owners > 0
	setDefault(&e.ReplaceAfter, 5*time.Minute)
	setDefault(&e.StopWithin, 30*time.Second)
	setDefault(&e.MemoryBytes, lsm.DefaultMemory())
	setDefault(&e.HintBytes, 64<<20)
	setDefault(&e.WatchBytes, 64<<20)
	if e.ColdDir != "" {
		setDefault(&e.ColdAfter, 7*24*time.Hour)
	}
	setDefault(&e.MaxKeyBytes, 4<<10)
	setDefault(&e.MaxValueBytes, 1<<20)
	setDefault(&e.MaxClockOffset, 500*time.Millisecond)
	setDefault(&e.MaxRequest, 10*time.Second)
	setDefault(&e.GossipInterval, time.Second)
	setDefault(&e.SuspectAfter, 5*time.Second)
	setDefault(&e.Logger, slog.New(slog.DiscardHandler))
	setDefault(&e.Events, &EventListener{})
	if e.FS == nil {
		if dir == "" {
			e.FS = privateMemFS{vfs.NewMem(1)}
		} else {
			e.FS = vfs.OS
		}
	}
	if e.GetClientCAs != nil {
		e.ClientCAs = cmp.Or(e.GetClientCAs(), x509.NewCertPool())
	}
	if e.Clock == nil {
		e.Clock = run.Now
	}
	e.Seeds = append([]string(nil), e.Seeds...)
	return e
}

func setDefault[T comparable](v *T, d T) {
	var zero T
	if *v == zero {
		*v = d
	}
}

// String prints the values with defaults filled in, one per line, secrets left
// out.
func (o Options) String() string {
	e := o.withDefaults("-")
	var b strings.Builder
	for _, r := range e.optionRows() {
		fmt.Fprintf(&b, "%-15s %v\n", r.name, r.value)
	}
	return b.String()
}

// A optionRow is an option, as String and FromEnv know it.
type optionRow struct {
	name  string
	value any // of a secret, only whether it is set
	// fromEnv fills the option from its variable. It is nil if there is none, or FromEnv has more to do for it.
	fromEnv func() error
	// overridden gives the name of that variable if the option has another value already, and else "".
	overridden func() string
}

// newOptionRow is that of an option which is printed as it is, and parsed from one variable.
func newOptionRow[T any](name string, field *T, variable string, parse func(string) (T, error)) optionRow {
	overridden := func() string {
		if settings.Overrides(*field, variable, parse) {
			return settings.VariablePrefix + variable
		}
		return ""
	}
	return optionRow{name, *field, func() error { return settings.Fill(field, variable, parse) }, overridden}
}

// optionRows lists the options in the order of String.
func (o *Options) optionRows() []optionRow {
	return []optionRow{
		newOptionRow("NodeID", &o.NodeID, "NODE_ID", settings.Text),
		newOptionRow("Cluster", &o.Cluster, "CLUSTER", settings.Text),
		newOptionRow("Listen", &o.Listen, "LISTEN", settings.Text),
		newOptionRow("Advertise", &o.Advertise, "ADVERTISE", settings.Text),
		newOptionRow("Zone", &o.Zone, "ZONE", settings.Text),
		newOptionRow("DataCenter", &o.DataCenter, "DATA_CENTER", settings.Text),
		{name: "Seeds", value: o.Seeds},
		newOptionRow("Expect", &o.Expect, "EXPECT", settings.Int),
		newOptionRow("Bootstrap", &o.Bootstrap, "BOOTSTRAP", settings.Bool),
		newOptionRow("Rejoin", &o.Rejoin, "REJOIN", settings.Bool),
		newOptionRow("Owners", &o.Owners, "OWNERS", settings.Int),
		newOptionRow("Persistent", &o.Persistent, "PERSISTENT", settings.Bool),
		newOptionRow("ReplaceAfter", &o.ReplaceAfter, "REPLACE_AFTER", settings.Duration),
		newOptionRow("StopWithin", &o.StopWithin, "STOP_WITHIN", settings.Duration),
		{name: "Archive", value: o.Archive != nil},
		{name: "RestoreFrom", value: o.RestoreFrom != nil},
		newOptionRow("N", &o.N, "REPLICAS", settings.Int),
		newOptionRow("SloppyQuorum", &o.SloppyQuorum, "SLOPPY_QUORUM", settings.Bool),
		newOptionRow("Read", &o.Read, "READ", ParseConsistency),
		newOptionRow("Write", &o.Write, "WRITE", ParseConsistency),
		newOptionRow("Conflicts", &o.Conflicts, "CONFLICTS", settings.OneOf(LastWriterWins, KeepSiblings)),
		newOptionRow("Partitions", &o.Partitions, "PARTITIONS", settings.Int),
		newOptionRow("Weight", &o.Weight, "WEIGHT", settings.Float),
		newOptionRow("Proxy", &o.Proxy, "PROXY", settings.Bool),
		newOptionRow("Sync", &o.Sync, "SYNC", settings.Sync),
		newOptionRow("MemoryBytes", &o.MemoryBytes, "MEMORY_BYTES", settings.Size),
		newOptionRow("HintBytes", &o.HintBytes, "HINT_BYTES", settings.Size),
		newOptionRow("WatchBytes", &o.WatchBytes, "WATCH_BYTES", settings.Size),
		newOptionRow("MoveBytesPerSecond", &o.MoveBytesPerSecond, "MOVE_BYTES_PER_SECOND", settings.Size),
		newOptionRow("ColdDir", &o.ColdDir, "COLD_DIR", settings.Text),
		newOptionRow("ColdAfter", &o.ColdAfter, "COLD_AFTER", settings.Duration),
		newOptionRow("ColdBottom", &o.ColdBottom, "COLD_BOTTOM", settings.Bool),
		newOptionRow("Zstd", &o.Zstd, "ZSTD", settings.Bool),
		newOptionRow("MaxKeyBytes", &o.MaxKeyBytes, "MAX_KEY_BYTES", settings.Size),
		newOptionRow("MaxValueBytes", &o.MaxValueBytes, "MAX_VALUE_BYTES", settings.Size),
		newOptionRow("MaxClockOffset", &o.MaxClockOffset, "MAX_CLOCK_OFFSET", settings.Duration),
		newOptionRow("MaxRequest", &o.MaxRequest, "MAX_REQUEST", settings.Duration),
		newOptionRow("GossipInterval", &o.GossipInterval, "GOSSIP_INTERVAL", settings.Duration),
		newOptionRow("SuspectAfter", &o.SuspectAfter, "SUSPECT_AFTER", settings.Duration),
		{name: "ClusterKey", value: len(o.ClusterKey) > 0},
		{name: "TLS", value: o.TLS != nil},
		{name: "ClientToken", value: o.ClientToken != ""},
		{name: "AdminToken", value: o.AdminToken != ""},
		{name: "ClientCAs", value: o.ClientCAs != nil},
		{name: "SecondClientToken", value: o.SecondClientToken != ""},
		{name: "SecondAdminToken", value: o.SecondAdminToken != ""},
		{name: "Grants", value: len(o.Grants)},
		{name: "Seed", value: o.Seed},
	}
}

// privateMemFS is the file system of a node without a directory. Nobody else can reach it.
type privateMemFS struct{ vfs.FS }

// Settings are those of a node's Options that a server in front of it has to know, with their
// defaults filled in.
type Settings struct {
	Read, Write Consistency
	MaxRequest  time.Duration
	Owners      int
	StopWithin  time.Duration
}

// Settings gives those of this node.
func (db *DB) Settings() Settings {
	return Settings{Read: db.opts.Read, Write: db.opts.Write, MaxRequest: db.opts.MaxRequest, Owners: db.opts.Owners, StopWithin: db.opts.StopWithin}
}

// Time is the time by which this node judges expiries: that of its clock, or that of the other
// members while its own is wrong.
func (db *DB) Time() time.Time { return db.cluster.Time() }
