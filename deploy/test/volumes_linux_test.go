//go:build system || invariants

package test

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/stretchr/testify/require"
)

// storageClass is the default StorageClass. Like cloud volumes, its volumes follow their pods to any machine.
const storageClass = "directories"

type secret struct {
	Metadata metadata
	Data     map[string][]byte
}

type claim struct {
	Metadata metadata
	Spec     struct {
		AccessModes []string
		Resources   struct{ Requests map[string]string }
	}
}

type volume struct {
	Name     string
	EmptyDir *struct{}
	Secret   *struct {
		SecretName  string
		DefaultMode os.FileMode
		Items       []struct{ Key, Path string }
	}
	PersistentVolumeClaim *struct{ ClaimName string }
}

func (k *cluster) noteSecret(s secret, _ bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.secrets[s.Metadata.Name] = s
}

func (k *cluster) secret(name string) secret {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.secrets[name]
}

// provision makes a volume for each new claim. The controllers bind the two.
func (k *cluster) provision(c claim, _ bool) {
	name := "volume-" + c.Metadata.UID
	dir := filepath.Join(k.clone, name)
	k.mu.Lock()
	known := k.claims[c.Metadata.Name] == dir
	k.claims[c.Metadata.Name] = dir
	k.mu.Unlock()
	if known {
		return
	}
	shell(k.t, k.clone, fmt.Sprintf("mkdir %s && mkdir -m 700 %[1]s/lost+found", name))
	k.ask("POST", "/api/v1/persistentvolumes", document{
		"metadata": document{"name": name},
		"spec": document{
			"storageClassName": storageClass,
			"accessModes":      c.Spec.AccessModes,
			"capacity":         c.Spec.Resources.Requests,
			"hostPath":         document{"path": dir},
			"claimRef":         document{"namespace": k.namespace, "name": c.Metadata.Name, "uid": c.Metadata.UID},
		},
	})
}

// prepare returns a volume's directory. It is owned by root, so a pod has access only through its group.
func (k *cluster) prepare(v volume, group int) string {
	k.mu.Lock()
	defer k.mu.Unlock()
	dir := newDir(k.t)
	switch {
	case v.PersistentVolumeClaim != nil:
		dir = k.claims[v.PersistentVolumeClaim.ClaimName]
	case v.Secret != nil:
		require.Contains(k.t, k.secrets, v.Secret.SecretName)
		files := k.secrets[v.Secret.SecretName].Data
		if v.Secret.Items != nil {
			all := files
			files = map[string][]byte{}
			for _, item := range v.Secret.Items {
				require.Contains(k.t, all, item.Key)
				files[item.Path] = all[item.Key]
			}
		}
		for name, value := range files {
			file := filepath.Join(dir, "..data", name)
			write(k.t, file, string(value), v.Secret.DefaultMode)
			require.NoError(k.t, os.Chown(file, 0, group))
			require.NoError(k.t, os.Symlink("..data/"+name, filepath.Join(dir, name)))
		}
	default:
		require.NotNil(k.t, v.EmptyDir, "the test does not know the kind of the volume %s", v.Name)
	}
	require.NoError(k.t, os.Chown(dir, 0, group))
	require.NoError(k.t, os.Chmod(dir, 0o775|os.ModeSetgid))
	return dir
}
