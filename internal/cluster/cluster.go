package cluster

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/secret"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/topology"
	"example.com/kvstore/transport"
)

// leaveTimeout bounds how long Close waits for the other members to hang up.
const leaveTimeout = time.Second

// FrameBytes is the largest message to or from a node.
const FrameBytes = store.MaxRecordBytes + 2*store.MaxKeyBytes

// A Config has the options that concern the cluster. Fields without a comment are those
// of kvstore.Options.
type Config struct {
	Cluster, Listen, Advertise   string
	Zone, DataCenter             string
	Weight                       float64
	Seeds                        []string
	Bootstrap, SloppyQuorum      bool
	Rejoin                       bool
	N, Partitions, Expect        int
	MemoryBytes                  int64
	GossipInterval, SuspectAfter time.Duration
	ClusterKey                   []byte
	TLS                          *tls.Config
	ClientToken, AdminToken      string
	SecondClientToken            string
	SecondAdminToken             string
	ClientCAs                    *x509.CertPool
	GetClientCAs                 func() *x509.CertPool
	Transport                    transport.Transport

	// Policy is that of a cluster which this node forms.
	Policy topology.Policy
	// Origin says which data that cluster begins with.
	Origin Origin
	// Archives says that the node keeps an archive.
	Archives bool
	// ComesBack says that the nodes have no volumes, and that empty ones restore that archive by themselves.
	ComesBack bool
	// LocalLevels says that the default levels of reads and writes need only this data centre.
	LocalLevels bool
	// UpToFormat is 0 except in tests: see package older.
	UpToFormat int
	// CheckOptions fails if the options contradict how the cluster was formed.
	CheckOptions func(*View) error
	// MemberChanged and EpochLearned are events. They must not block.
	MemberChanged func(id, addr, before, state string)
	EpochLearned  func(number uint64, members int)
}

// deadAfter is how long it takes, with a margin, until a silent member counts as dead.
func (c *Config) deadAfter() time.Duration { return 2*c.SuspectAfter + 5*c.GossipInterval }

// A Cluster is one node's membership.
type Cluster struct {
	// ExpiredRequests counts requests whose senders had given up when their turn came.
	ExpiredRequests atomic.Uint64

	life     *run.Life
	store    *store.Store
	cfg      Config
	mux      *transport.Mux     // nil without a listener
	handlers [256]func(Request) // by operation
	clients  ClientServer
	members  *membership
	clocks   clockMonitor
	relays   relayMatcher

	view     atomic.Pointer[View]
	started  atomic.Bool // connections arrive as soon as the listener is open
	trusted  atomic.Bool
	confined atomic.Bool
	ready    atomic.Bool
	retired  atomic.Bool // it is a duplicate, and answers nobody any more

	// presenceCtx ends with Goodbye, by withdraw.
	presenceCtx context.Context
	endPresence context.CancelFunc

	// Set by Start.
	startedAt       time.Time
	awaitsBootstrap bool
}

// New returns a cluster that does nothing before Listen and Start.
func New(life *run.Life, st *store.Store, cfg Config) *Cluster {
	c := &Cluster{life: life, store: st, cfg: cfg}
	c.members = &membership{cluster: c, inbox: make(chan loopEvent, inboxLen), lastUse: map[string]time.Time{},
		startupDone: make(chan struct{}), epochLearnedAt: run.Now(), rejected: rejectionLog{log: life.Logger}}
	c.presenceCtx, c.endPresence = context.WithCancel(context.Background())
	c.clocks.cluster = c
	c.clocks.mu.readings = map[string]clockReading{}
	c.clocks.mu.runs = map[uint64][]memberRun{}
	c.clocks.mu.horizonsCompared = map[string]bool{}
	return c
}

// Listen opens the listener, if there is to be one, and takes up the epoch that the
// directory knows.
func (c *Cluster) Listen() error {
	chain, state, err := c.store.LoadEpochs()
	if err != nil {
		return err
	}
	addr := ""
	if c.cfg.Listen != "" {
		alone := len(chain) > 0 && len(chain[len(chain)-1].Members) == 1
		if lead := c.store.Clock.CrashLead(); lead > 0 && alone && c.cfg.Archives {
			c.life.Pause(lead) // a node that joined earlier would share the lead, and the archive would date writes by it
		}
		if err := c.openMux(); err != nil {
			return fmt.Errorf("%w on %q: %w; choose an address of this machine on which no other process listens", errs.Listen, c.cfg.Listen, err)
		}
		addr = c.mux.Addr()
	} else if n := len(chain); n > 0 && (len(chain[n-1].Members) > 1 || chain[n-1].Members[0].UID != c.store.Self.UID) {
		return errs.Invalidf("{Options.Listen|--listen} is empty, but the node is a member of a cluster of %d nodes; set the address that they reach it at", len(chain[n-1].Members))
	}
	if err := c.members.open(addr, chain, state); err != nil {
		return err
	}
	return c.cfg.CheckOptions(c.View())
}

func (c *Cluster) openMux() (err error) {
	t := c.cfg.Transport
	m := c.members
	if t == nil {
		t = transport.TCP()
	}
	c.relays.init(c)
	c.mux, err = transport.NewMux(t, transport.MuxConfig{
		Listen: c.cfg.Listen, Advertise: c.cfg.Advertise, ClusterKey: c.cfg.ClusterKey, TLS: c.cfg.TLS,
		Identity: c.identity, Handle: c.dispatch, Preview: c.prefetchKeys, Refused: m.rejected.record, Seed: c.randomSeed(),
		Clients: c.cfg.clientAdmission(c.clients.Keeper()), GetClientCAs: c.cfg.GetClientCAs, Departed: c.clients.Departed, Arrived: m.queueInboundConn, Incognito: m.shouldHideClusterID,
		NameOf: func(addr string) string { return m.seeds.hostnameFor(addr, c.cfg.Policy.Owners > 0) },
		Pings:  true, Compress: c.cfg.shouldCompress,
		Limits: transport.Limits{
			FrameBytes: FrameBytes,
			Handshakes: min(256, max(cmp.Or(vfs.MaxFiles(), 4096)/16, 16)), // strangers must not take the descriptors
			QueueBytes: int(max(c.cfg.MemoryBytes/64, 2*store.MaxValueBytes)),
		},
	})
	return err
}

// Reads reports whether this node says that it reads a format.
func (c *Cluster) Reads(format int) bool { return c.cfg.UpToFormat == 0 || format <= c.cfg.UpToFormat }

// randomSeed is for the random choices of the protocols in this start.
func (c *Cluster) randomSeed() uint64 { return c.store.Self.Rand(c.store.Self.Starts).Uint64() }

// identity is what this node says of itself when a connection opens.
func (c *Cluster) identity() transport.Identity {
	id := transport.Identity{Name: c.cfg.Cluster, Node: c.store.Self.ID, Boot: c.store.Self.Actor, Features: c.cfg.features()}
	if c.started.Load() {
		id.Addr = c.mux.Addr()
		if v := c.View(); v != nil {
			id.Cluster = v.Cluster
		}
	}
	return id
}

// Start has the node take part.
func (c *Cluster) Start() {
	c.startedAt, c.awaitsBootstrap = run.Now(), c.members.firstEpoch != nil || c.isLoadingRestore() || !c.members.growthCheckUntil.IsZero() || (c.cfg.Rejoin && c.View() != nil)
	c.started.Store(true)
	c.life.Go(c.members.loop)
	c.members.seeds.startResolvers(c.life)
}

// Goodbye tells the connected members that this node is closing, and waits briefly until
// they have their answers and hang up.
func (c *Cluster) Goodbye() {
	if c.mux != nil {
		c.mux.Leave(leaveTimeout)
	}
	c.endPresence()
}

// Close closes the listener and all connections.
func (c *Cluster) Close() error {
	if c.mux == nil {
		return nil
	}
	return c.mux.Close()
}

// Listens reports whether other nodes can reach this one.
func (c *Cluster) Listens() bool { return c.mux != nil }

// Archives reports whether the node keeps an archive.
func (c *Cluster) Archives() bool { return c.cfg.Archives }

// Metrics are those of the connections.
func (c *Cluster) Metrics() transport.Metrics {
	if c.mux == nil {
		return transport.Metrics{}
	}
	return c.mux.Metrics()
}

// A ClientServer gets all that comes from clients, who never reach the handlers for nodes.
type ClientServer interface {
	Handle(*transport.Request)
	Departed(transport.Conn)
	// Keeper decides who they are.
	Keeper() transport.Keeper
}

// ServeClients must be called before Listen.
func (c *Cluster) ServeClients(s ClientServer) { c.clients = s }

// HangUp closes the connections that others have dialed, if unwanted says so of who they are.
func (c *Cluster) HangUp(unwanted func(transport.Identity) bool) {
	if c.mux != nil {
		c.mux.HangUp(unwanted)
	}
}

// Addr is the address that others reach this node at, or "".
func (c *Cluster) Addr() string {
	if c.mux == nil {
		return ""
	}
	return c.mux.Addr()
}

// ViewOf gives the View of a *kvstore.DB to version 0.3.0 of contrib/resp; newer code uses package
// bridge. The root package sets it.
var ViewOf func(db any) *View

// Replaced is closed when there is a newer view. v may be nil.
func (v *View) Replaced() <-chan struct{} {
	if v == nil {
		return nil
	}
	return v.replaced
}

// clientAdmission says which clients are taken. A port that is protected from strange nodes is not
// open to strange clients, even on loopback: a tunnel may end there.
func (c *Config) clientAdmission(keeper transport.Keeper) transport.Clients {
	protected := len(c.ClusterKey) > 0 || c.TLS != nil
	local := isLoopbackAddr(c.Listen) && (!protected || isLoopbackAddr(cmp.Or(c.Advertise, c.Listen)))
	if host, _, _ := net.SplitHostPort(c.Listen); c.Transport != nil && !protected && !isIP(host) && !isWildcardAddr(c.Listen) {
		local = true // in memory, or a Unix socket
	}
	return transport.Clients{Token: c.ClientToken, AdminToken: c.AdminToken, CAs: c.ClientCAs, Keeper: keeper,
		SecondToken: c.SecondClientToken, SecondAdminToken: c.SecondAdminToken,
		Open: local && !protected && c.ClientToken == "", AllAdmins: local && c.AdminToken == "",
		Most: vfs.MaxFiles() / 8} // the engine and the members need the rest
}

// validateClients refuses credentials that would give their holders more than they seem to.
func (c *Config) validateClients() error {
	switch key := string(c.ClusterKey); {
	case c.SecondClientToken != "" && c.ClientToken == "":
		return errs.Invalidf("{Options.SecondClientToken|--second-token} needs {ClientToken|--token}; if there is one token, give it as that")
	case c.SecondAdminToken != "" && c.AdminToken == "":
		return errs.Invalidf("{Options.SecondAdminToken|--second-admin-token} needs {AdminToken|--admin-token}; if there is one token, give it as that")
	case secret.Matches(key, c.ClientToken, c.SecondClientToken, c.AdminToken, c.SecondAdminToken):
		return errs.Invalidf("{Options.ClientToken|--token} or {AdminToken|--admin-token} is the {ClusterKey|--cluster-key}, with which a client could pose as a member; use another secret")
	case secret.Matches(c.ClientToken, c.AdminToken, c.SecondAdminToken), secret.Matches(c.SecondClientToken, c.AdminToken, c.SecondAdminToken):
		return errs.Invalidf("{Options.ClientToken|--token} is the {AdminToken|--admin-token}; use two secrets, or set only {AdminToken|--admin-token}")
	case c.ClientCAs == nil:
	case c.TLS == nil:
		return errs.Invalidf("{Options.ClientCAs|--client-ca} needs {TLS|--tls-cert}")
	case key == "" && c.TLS.VerifyConnection == nil && c.TLS.VerifyPeerCertificate == nil && c.ClientCAs.Equal(cmp.Or(c.TLS.ClientCAs, c.TLS.RootCAs)):
		return errs.Invalidf("{Options.ClientCAs|--client-ca} are the authorities of the nodes, so a client could pose as a member; use another authority, or set {ClusterKey|--cluster-key} too")
	}
	return nil
}
