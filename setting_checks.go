package kvstore

import (
	"crypto/tls"
	"fmt"
	"strings"

	"example.com/kvstore/internal/base/secret"
	"example.com/kvstore/internal/base/wording"
	"example.com/kvstore/internal/settings"
)

// This file finds settings that are valid, but probably do not do what was intended. 'kvctl serve' and FromEnv share
// these checks. The warnings name flags, and need the options before their defaults are applied.

// variableWarnings runs all checks on the variables that FromEnv has found. Open calls it, because the program may
// change the options after FromEnv.
func (o *Options) variableWarnings() []string {
	if o.givenByEnv == nil {
		return nil
	}
	all := append(o.ineffectiveSettings(o.givenByEnv), o.weakCredentials(o.givenByEnv)...)
	if err := settings.CheckDrain(o.serviceDrain, o.StopWithin); err != nil && o.Owners > 0 {
		all = append(all, err.Error())
	}
	for i, warning := range all {
		all[i] = wording.FlagsToVariables(warning)
	}
	return all
}

// ineffectiveSettings returns a warning for each setting that is given, but does not have its usual effect.
func (o *Options) ineffectiveSettings(given settings.Given) []string {
	all := append(o.emptySettings(given), o.zeroSettings(given)...)
	for _, t := range []struct{ flag, token string }{{"token", o.ClientToken}, {"admin-token", o.AdminToken}} {
		// A line ending in UTF-16 looks like a second line, but the encoding has its own warning.
		if given.Has(t.flag) && strings.Contains(secret.Bare(t.token), "\n") && settings.SecretEncodingWarning(t.flag, t.token) == "" {
			all = append(all, fmt.Sprintf(
				"--%s has several lines, which form one token that HTTP cannot carry; give a second token as --second-%[1]s", t.flag))
		}
	}
	// A restore needs the archive's key too.
	hasUnusedKey := o.RestoreFrom == nil && given.Has("archive-key", "second-archive-key", "archive-unencrypted")
	for _, c := range []struct {
		applies bool
		warning string
	}{
		{o.Archive == nil && given.IsEmpty("archive"),
			"--archive is given, but empty, so the node keeps no archive; set it to a URL, or leave it out"},
		{o.Archive == nil && !given.IsEmpty("archive") && (hasUnusedKey || given.Has("archive-keep", "archive-every")),
			"archive settings are given without --archive, so the node keeps no archive; set that to a URL, or leave them out"},
		{given.Has("weight") && o.Proxy && o.Weight != 0, "--weight is ignored, since --proxy makes the node hold no data"},
		// --persistent needs no warning, because a node without --owners always behaves as it says.
		{given.Has("replace-after") && o.Owners == 0, "--replace-after is ignored without --owners"},
		{given.Has("stop-within") && o.Owners == 0 && !o.runByService, "--stop-within is ignored without --owners"},
		{given.Has("cold-after") && o.ColdBottom && o.ColdAfter != 0,
			"--cold-after is ignored, since --cold-bottom moves tables regardless of age"},
		{o.lacksSeeds(given), "--seeds is not set, so with a new directory this instance serves an empty cluster of its own; " +
			"set it to the name or the addresses of all instances"},
	} {
		if c.applies {
			all = append(all, c.warning)
		}
	}
	return all
}

// lacksSeeds reports whether the node is set up to meet other instances, but cannot find them.
func (o *Options) lacksSeeds(given settings.Given) bool {
	meetsOthers := o.Advertise != "" || len(o.ClusterKey) > 0 || o.TLS != nil || given.Has("tls-cert")
	return o.Owners > 0 && len(o.Seeds) == 0 && meetsOthers
}

// emptySettings returns a warning for each protection that the node lacks because its setting is empty. It skips the
// second key and tokens, which are normally empty except during a rotation.
func (o *Options) emptySettings(given settings.Given) (all []string) {
	for _, s := range []struct {
		flag  string
		isSet bool
	}{
		{"cluster-key", len(o.ClusterKey) > 0},
		{"token", o.ClientToken != ""},
		{"admin-token", o.AdminToken != ""},
		{"tls-cert", o.TLS != nil},
		{"tls-ca", o.TLS != nil && !given.Has("tls-cert")},
		{"client-ca", o.ClientCAs != nil || o.GetClientCAs != nil},
		{"grants", o.Grants != nil},
	} {
		for _, flag := range []string{s.flag, s.flag + "-file"} {
			if !s.isSet && given.IsEmpty(flag) {
				all = append(all, fmt.Sprintf("--%s is given, but empty, so the node runs without it", flag))
			}
		}
	}
	return all
}

// zeroSettings returns a warning for each setting whose 0 could be mistaken for "none" or "no limit".
func (o *Options) zeroSettings(given settings.Given) (all []string) {
	for _, s := range []struct {
		flag  string
		value int64
	}{
		{"replicas", int64(o.N)}, {"partitions", int64(o.Partitions)}, {"memory-bytes", o.MemoryBytes}, {"hint-bytes", o.HintBytes},
		{"watch-bytes", o.WatchBytes},
		{"max-key-bytes", int64(o.MaxKeyBytes)}, {"max-value-bytes", int64(o.MaxValueBytes)}, {"cold-after", int64(o.ColdAfter)},
		{"max-clock-offset", int64(o.MaxClockOffset)}, {"max-request", int64(o.MaxRequest)},
		{"gossip-interval", int64(o.GossipInterval)}, {"suspect-after", int64(o.SuspectAfter)},
		{"replace-after", int64(o.ReplaceAfter)}, {"stop-within", int64(o.StopWithin)},
	} {
		if s.value == 0 && given.Has(s.flag) {
			all = append(all, fmt.Sprintf("--%s is 0, which means the default; leave it out, or give another value", s.flag))
		}
	}
	return all
}

// weakCredentials returns a warning if the credentials restrict access less than they appear to.
func (o *Options) weakCredentials(given settings.Given) []string {
	hasOnlyAdminToken := given.Has("admin-token") && o.ClientToken == "" && o.Grants == nil && !given.Has("grants")
	switch {
	case len(o.ClusterKey) > 0 || o.Listen == "":
	case hasOnlyAdminToken && o.TLS == nil:
		return []string{"an admin token alone does not protect the data: any process on this machine can join as a node without it, " +
			"and read, change and serve all keys; give every node the same --cluster-key"}
	case given.Has("client-ca") && given.Has("tls-ca") && o.clientsShareNodeCAs():
		return []string{"--client-ca has the same CAs as --tls-ca, so a client can pose as a member; " +
			"use another CA, or give every node the same --cluster-key"}
	}
	return nil
}

// clientsShareNodeCAs reports whether the reloaded CAs of clients are those of the nodes. Open refuses that for CAs
// that are fixed.
func (o *Options) clientsShareNodeCAs() bool {
	if o.GetClientCAs == nil || o.TLS == nil || o.TLS.GetConfigForClient == nil {
		return false
	}
	current, err := o.TLS.GetConfigForClient(new(tls.ClientHelloInfo))
	return err == nil && current != nil && o.GetClientCAs().Equal(current.RootCAs)
}
