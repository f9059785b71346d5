package transport

import (
	"io"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestIdentityEncoding(t *testing.T) {
	id := Identity{Cluster: [16]byte{1, 2}, Name: "orders", Node: "n1", Addr: "10.0.0.1:7000",
		MinVersion: 1, MaxVersion: 7, Features: 1<<63 | 5, Boot: 1 << 62, Release: 10_002}
	b, err := AppendIdentity([]byte("x"), id)
	require.NoError(t, err)
	b = b[1:]
	got, err := DecodeIdentity(append(b, "what a later version adds"...))
	require.NoError(t, err)
	require.Equal(t, id, got)
	// Version 0.9.0 sends no release.
	b = b[:len(b)-4]
	got, err = DecodeIdentity(b)
	require.NoError(t, err)
	id.Release = 0
	require.Equal(t, id, got)
	for n := range b {
		_, err := DecodeIdentity(b[:n])
		require.ErrorIs(t, err, ErrCorrupt)
	}
	_, err = AppendIdentity(nil, Identity{Name: strings.Repeat("x", 256)})
	require.Error(t, err)
	b, err = AppendIdentity(nil, Identity{})
	require.NoError(t, err)
	got, err = DecodeIdentity(b)
	require.NoError(t, err)
	require.Equal(t, Identity{MinVersion: MinVersion, MaxVersion: MaxVersion}, got)
}

// Nodes of all versions meet: each pair agrees on the same version, or both
// refuse.
func TestIdentityVersions(t *testing.T) {
	var ranges []Identity
	for lo := uint16(1); lo <= 4; lo++ {
		for hi := lo; hi <= 4; hi++ {
			ranges = append(ranges, Identity{MinVersion: lo, MaxVersion: hi})
		}
	}
	for _, a := range ranges {
		for _, b := range ranges {
			var want uint16 // the stupid way: try them all
			for v := uint16(1); v <= 4; v++ {
				if a.MinVersion <= v && v <= a.MaxVersion && b.MinVersion <= v && v <= b.MaxVersion {
					want = v
				}
			}
			got, err := a.Version(b)
			back, errBack := b.Version(a)
			require.Equal(t, want, got)
			require.Equal(t, want, back)
			require.Equal(t, want == 0, err != nil)
			require.Equal(t, want == 0, errBack != nil)
			if err != nil {
				require.ErrorIs(t, err, ErrVersion)
			}
		}
	}
}

func TestRefusalNamesTheSideToUpgrade(t *testing.T) {
	current := Identity{Node: "new", Features: 0xf8, Release: 12_000}
	for _, old := range []Identity{
		{Node: "old", Features: 0x08, Release: 11_000},
		{Node: "old", Features: 0x08, Release: 12_000},
	} {
		_, err := current.Version(old)
		require.ErrorContains(t, err, `upgrade the node "old"`)
		_, err = old.Version(current)
		require.ErrorContains(t, err, `upgrade the node "old"`)
	}
	_, err := current.Version(Identity{Node: "last release", Features: 0xf8, Release: 11_000})
	require.NoError(t, err)
}

func TestHandshakeRefusesOnlyReleasesThatAreTooOld(t *testing.T) {
	node := func(name string, release uint32) *Config {
		return &Config{Identity: func() Identity { return Identity{Node: name, Release: release} }, Clients: Clients{Open: true}}
	}
	client := func(release uint32) *Config {
		return &Config{Identity: func() Identity { return Identity{Release: release} }, AsClient: true}
	}
	const (
		oldNode   = `the node "old" runs release 0.10.0 or older; upgrade all nodes to 0.11.0 first`
		oldClient = "the client runs release 0.9.0 or older; upgrade the client"
	)
	for name, c := range map[string]struct {
		dialer, acceptor *Config
		refusal          string
	}{
		"a node dials 0.9.0":    {node("new", 12_000), node("old", 0), oldNode},
		"0.9.0 dials a node":    {node("old", 0), node("new", 12_000), oldNode},
		"a client of 0.9.0":     {client(0), node("new", 12_000), oldClient},
		"a node dials 0.10.0":   {node("new", 12_000), node("old", 10_000), oldNode},
		"0.10.0 dials a node":   {node("old", 10_000), node("new", 12_000), oldNode},
		"a client dials 0.10.0": {client(12_000), node("old", 10_000), oldNode},
		"a client of 0.10.0":    {client(10_000), node("new", 12_000), ""},
		"a node dials 0.11.0":   {node("new", 12_000), node("last", 11_000), ""},
		"0.11.0 dials a node":   {node("last", 11_000), node("new", 12_000), ""},
		"a client dials 0.11.0": {client(12_000), node("last", 11_000), ""},
	} {
		t.Run(name, func(t *testing.T) {
			here, there := net.Pipe()
			accepted := make(chan error, 1)
			go func() {
				defer there.Close()
				_, err := handshake(there, c.acceptor, false)
				accepted <- err
			}()
			_, dialErr := handshake(here, c.dialer, true)
			here.Close()
			for _, err := range []error{dialErr, <-accepted} {
				if c.refusal == "" {
					require.NoError(t, err)
					continue
				}
				require.ErrorIs(t, err, ErrVersion)
				require.ErrorContains(t, err, c.refusal)
			}
		})
	}
}

func TestSideBelowALaterMinimumSaysToUpgradeItself(t *testing.T) {
	for want, cfg := range map[string]*Config{
		`upgrade the node "here"`: {Identity: func() Identity { return Identity{Node: "here", Release: 11_000} }},
		"upgrade the client":      {Identity: func() Identity { return Identity{Release: 11_000} }, AsClient: true},
	} {
		here, there := net.Pipe()
		refused := make(chan struct{})
		go func() {
			defer close(refused)
			defer there.Close()
			readHello(there)
			later, _ := appendHello(nil, hello{identity: Identity{Node: "there", Release: 13_000}})
			there.Write(later)
			io.ReadFull(there, make([]byte, proofBytes))
			sendProofOrRefusal(there, ErrVersion, nil)
		}()
		_, err := handshake(here, cfg, true)
		require.ErrorIs(t, err, ErrVersion)
		require.ErrorContains(t, err, want)
		<-refused
	}
}
