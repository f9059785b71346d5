package kvstore

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFromEnv(t *testing.T) {
	file := filepath.Join(t.TempDir(), "key")
	require.NoError(t, os.WriteFile(file, []byte("\ufeffsecret\r\n"), 0o600))
	for name, value := range map[string]string{"DIR": "here", "ZONE": "a", "LISTEN": "a:1", "SEEDS": "a:1, b:1", "CLUSTER_KEY_FILE": file} {
		t.Setenv("KVSTORE_"+name, value)
	}
	o := Options{Zone: "given"}
	dir, err := o.FromEnv()
	require.NoError(t, err)
	require.Equal(t, "here", dir)
	require.Equal(t, Options{Zone: "given", Listen: "a:1", Seeds: []string{"a:1", "b:1"}, Expect: 2, ClusterKey: []byte("secret")}, o)
}

func TestFromEnvNamesWhatIsWrong(t *testing.T) {
	for name, value := range map[string]string{"REPLICAS": "three", "REJOIN": "yes", "MAX_REQUEST": "5", "MEMORY_BYTES": "much", "READ": "most",
		"CONFLICTS": "merge", "WEIGHT": "0", "TOKEN": " ", "TOKEN_FILE": "missing", "TLS_CERT": "alone", "CLIENT_CA": "missing", "GRANTS": "g", "CONFIG": "c"} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("KVSTORE_"+name, value)
			_, err := new(Options).FromEnv()
			require.ErrorIs(t, err, ErrInvalid)
			require.ErrorContains(t, err, "KVSTORE_"+name)
		})
	}
}

// TestFromEnvMissesSeeds: an instance that is set up to meet others must be told where they are.
func TestFromEnvMissesSeeds(t *testing.T) {
	_, err := (&Options{Owners: 3}).FromEnv()
	require.NoError(t, err)
	t.Setenv("KVSTORE_ADVERTISE", "auto")
	_, err = (&Options{Owners: 3}).FromEnv()
	require.ErrorContains(t, err, "KVSTORE_SEEDS")
}

func TestArchiveFromEnv(t *testing.T) {
	for name, value := range map[string]string{"ARCHIVE": "s3://b/p", "RESTORE_FROM": "s3://b/p", "IF_ARCHIVED": "true", "ARCHIVE_KEY": "secret"} {
		t.Setenv("KVSTORE_"+name, value)
	}
	_, err := new(Options).FromEnv()
	require.ErrorContains(t, err, "s3.Open")
	given := DirBucket("given")
	o := Options{Archive: &Archive{Bucket: given}}
	_, err = o.FromEnv()
	require.NoError(t, err)
	require.Equal(t, &RestoreFrom{Bucket: given, Keys: [][]byte{[]byte("secret")}, IfArchived: true}, o.RestoreFrom)
	require.Equal(t, o.RestoreFrom.Keys, o.Archive.Keys)
}

func TestFromEnvNamesWhatItIgnores(t *testing.T) {
	for name, value := range map[string]string{"DATA_DIR": "hush", "NODEID": "a", "HTTP": ":80", "PORT": "tcp://10.0.0.1:80", "SERVICE_HOST": "10.0.0.1"} {
		t.Setenv("KVSTORE_"+name, value)
	}
	var o Options
	_, err := o.FromEnv()
	require.NoError(t, err)
	db, err := Open("", &o)
	require.NoError(t, err)
	defer db.Close()
	s, err := db.Status(t.Context())
	require.NoError(t, err)
	require.Equal(t, "KVSTORE_DATA_DIR is no setting and is ignored; the names are those of 'kvctl serve --help'. "+
		"Also, KVSTORE_NODEID is no setting and is ignored; use KVSTORE_NODE_ID", s.Advice)
	require.Contains(t, db.RecentLog()[0].Message, "KVSTORE_DATA_DIR")
}
