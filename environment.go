package kvstore

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/outlet"
	"example.com/kvstore/internal/base/settings"
)

// FromEnv fills the fields that are zero from the variables that 'kvctl serve' reads, such as
// KVSTORE_SEEDS, KVSTORE_CLUSTER_KEY_FILE and KVSTORE_TLS_CERT. It returns the directory for Open:
// KVSTORE_DIR, or else "data". Renewed certificates are taken up without a restart. If the seeds are
// fixed addresses and this node's is among them, Expect defaults to their number.
//
// It fails with ErrInvalid and names each variable that it cannot use. That includes KVSTORE_CONFIG and
// KVSTORE_GRANTS, whose files only kvctl reads. For an archive in S3, first set Archive.Bucket to what
// contrib/s3 makes of KVSTORE_ARCHIVE.
//
// A variable that begins with KVSTORE_ and is no setting is no error, but the node's log and Status.Advice name it.
func (o *Options) FromEnv() (dir string, err error) {
	if o == nil {
		return "", errs.Invalidf("FromEnv needs Options to fill; call it on &kvstore.Options{}")
	}
	o.unknownVariables = settings.Unknown()
	err = errors.Join(o.valuesFromEnv(), o.secretsFromEnv(), o.tlsFromEnv(), o.archiveFromEnv())
	switch {
	case err != nil:
		return "", errs.Invalidf("%w", err)
	case settings.Variable("CONFIG") != "":
		return "", errs.Invalidf("KVSTORE_CONFIG names a file that only kvctl reads; give each setting as a variable")
	case settings.Variable("GRANTS") != "" && o.Grants == nil:
		return "", errs.Invalidf("KVSTORE_GRANTS names a file that only kvctl reads; set Options.Grants")
	case o.Owners > 0 && len(o.Seeds) == 0 && (o.Advertise != "" || o.ClusterKey != nil || o.TLS != nil):
		return "", errs.Invalidf("KVSTORE_SEEDS is not set, so this instance would serve an empty cluster of its own; set it to the name or the addresses of all instances")
	case settings.Variable("WEIGHT") != "" && o.Weight == 0 && !o.Proxy:
		return "", errs.Invalidf("KVSTORE_WEIGHT is 0; for a node without data set KVSTORE_PROXY=true")
	}
	if o.Expect == 0 && settings.Variable("EXPECT") == "" && !o.Bootstrap {
		o.Expect = settings.Expect(o.Seeds, o.Listen, o.Advertise)
	}
	return cmp.Or(settings.Variable("DIR"), "data"), nil
}

func (o *Options) valuesFromEnv() error {
	if len(o.Seeds) == 0 && settings.Variable("SEEDS") != "" {
		o.Seeds = settings.List(settings.Variable("SEEDS"))
	}
	return errors.Join(
		settings.Fill(&o.NodeID, "NODE_ID", settings.Text),
		settings.Fill(&o.Cluster, "CLUSTER", settings.Text),
		settings.Fill(&o.Listen, "LISTEN", settings.Text),
		settings.Fill(&o.Advertise, "ADVERTISE", settings.Text),
		settings.Fill(&o.Zone, "ZONE", settings.Text),
		settings.Fill(&o.DataCenter, "DATA_CENTER", settings.Text),
		settings.Fill(&o.ColdDir, "COLD_DIR", settings.Text),
		settings.Fill(&o.Expect, "EXPECT", settings.Int),
		settings.Fill(&o.N, "REPLICAS", settings.Int),
		settings.Fill(&o.Partitions, "PARTITIONS", settings.Int),
		settings.Fill(&o.Weight, "WEIGHT", settings.Float),
		settings.Fill(&o.Bootstrap, "BOOTSTRAP", settings.Bool),
		settings.Fill(&o.Rejoin, "REJOIN", settings.Bool),
		settings.Fill(&o.SloppyQuorum, "SLOPPY_QUORUM", settings.Bool),
		settings.Fill(&o.Proxy, "PROXY", settings.Bool),
		settings.Fill(&o.ColdBottom, "COLD_BOTTOM", settings.Bool),
		settings.Fill(&o.Zstd, "ZSTD", settings.Bool),
		settings.Fill(&o.MemoryBytes, "MEMORY_BYTES", settings.Size),
		settings.Fill(&o.WatchBytes, "WATCH_BYTES", settings.Size),
		settings.Fill(&o.HintBytes, "HINT_BYTES", settings.Size),
		settings.Fill(&o.MoveBytesPerSecond, "MOVE_BYTES_PER_SECOND", settings.Size),
		settings.Fill(&o.MaxKeyBytes, "MAX_KEY_BYTES", settings.Size),
		settings.Fill(&o.MaxValueBytes, "MAX_VALUE_BYTES", settings.Size),
		settings.Fill(&o.ColdAfter, "COLD_AFTER", settings.Duration),
		settings.Fill(&o.MaxClockOffset, "MAX_CLOCK_OFFSET", settings.Duration),
		settings.Fill(&o.MaxRequest, "MAX_REQUEST", settings.Duration),
		settings.Fill(&o.GossipInterval, "GOSSIP_INTERVAL", settings.Duration),
		settings.Fill(&o.SuspectAfter, "SUSPECT_AFTER", settings.Duration),
		settings.Fill(&o.Sync, "SYNC", settings.Sync),
		settings.Fill(&o.Owners, "OWNERS", settings.Int),
		settings.Fill(&o.Persistent, "PERSISTENT", settings.Bool),
		settings.Fill(&o.ReplaceAfter, "REPLACE_AFTER", settings.Duration),
		settings.Fill(&o.StopWithin, "STOP_WITHIN", settings.Duration),
		settings.Fill(&o.Read, "READ", ParseConsistency),
		settings.Fill(&o.Write, "WRITE", ParseConsistency),
		settings.Fill(&o.Conflicts, "CONFLICTS", settings.OneOf(LastWriterWins, KeepSiblings)),
	)
}

func (o *Options) secretsFromEnv() error {
	key := string(o.ClusterKey)
	err := errors.Join(
		settings.FillSecret(&key, "CLUSTER_KEY"),
		settings.FillSecret(&o.ClientToken, "TOKEN"),
		settings.FillSecret(&o.AdminToken, "ADMIN_TOKEN"),
		settings.FillSecret(&o.SecondClientToken, "SECOND_TOKEN"),
		settings.FillSecret(&o.SecondAdminToken, "SECOND_ADMIN_TOKEN"),
	)
	if key != "" {
		o.ClusterKey = []byte(key)
	}
	return err
}

func (o *Options) archiveFromEnv() error {
	var key, second string
	a, r := *cmp.Or(o.Archive, &Archive{}), *cmp.Or(o.RestoreFrom, &RestoreFrom{})
	bucket := func(url string) (Bucket, error) {
		if a.Bucket != nil && url == settings.Variable("ARCHIVE") {
			return a.Bucket, nil
		}
		dir, err := settings.Directory(url)
		if err != nil {
			return nil, fmt.Errorf("%w; for S3, set the Bucket in the options by s3.Open of contrib/s3", err)
		}
		return DirBucket(dir), nil
	}
	err := errors.Join(
		settings.FillSecret(&key, "ARCHIVE_KEY"),
		settings.FillSecret(&second, "SECOND_ARCHIVE_KEY"),
		settings.Fill(&a.Bucket, "ARCHIVE", bucket),
		settings.Fill(&a.Unencrypted, "ARCHIVE_UNENCRYPTED", settings.Bool),
		settings.Fill(&a.Keep, "ARCHIVE_KEEP", settings.Duration),
		settings.Fill(&a.Every, "ARCHIVE_EVERY", settings.Duration),
		settings.Fill(&r.Bucket, "RESTORE_FROM", bucket),
		settings.Fill(&r.At, "AT", settings.Time),
		settings.Fill(&r.IfArchived, "IF_ARCHIVED", settings.Bool),
		settings.Fill(&r.AllowPartial, "ALLOW_PARTIAL", settings.Bool),
		settings.Fill(&r.ClusterID, "CLUSTER_ID", settings.Text),
	)
	if a.Keys == nil {
		a.Keys = settings.Keys(key, second)
	}
	if r.Keys == nil {
		r.Keys = a.Keys
	}
	if a.Bucket != nil {
		o.Archive = &a
	}
	if r.Bucket != nil || r.IfArchived || !r.At.IsZero() {
		o.RestoreFrom = &r
	}
	return err
}

func (o *Options) tlsFromEnv() (err error) {
	log := outlet.Guard(cmp.Or(o.Logger, slog.New(slog.DiscardHandler)))
	if o.doubts == nil && settings.Variable("CLIENT_CA")+settings.Variable("TLS_CERT") != "" {
		o.doubts = new(settings.Doubts)
	}
	if file := settings.Variable("CLIENT_CA"); file != "" && o.ClientCAs == nil && o.GetClientCAs == nil {
		o.GetClientCAs, err = settings.Authorities(log, o.doubts, "KVSTORE_CLIENT_CA", file)
	}
	ca, cert, key := settings.Variable("TLS_CA"), settings.Variable("TLS_CERT"), settings.Variable("TLS_KEY")
	switch {
	case err != nil || o.TLS != nil || ca+cert+key == "":
		return err
	case cert == "" || key == "":
		return errors.New("a node with TLS needs a certificate and its key; set both KVSTORE_TLS_CERT and KVSTORE_TLS_KEY")
	}
	authorities, err := settings.Authorities(log, o.doubts, "KVSTORE_TLS_CA", ca)
	if err != nil {
		return err
	}
	certificates, err := settings.Certificates(log, o.doubts, "KVSTORE_TLS_CERT and KVSTORE_TLS_KEY", cert, key)
	if err != nil {
		return err
	}
	o.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		return &tls.Config{RootCAs: authorities(), Certificates: certificates()}, nil
	}}
	return nil
}
