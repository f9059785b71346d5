package s3_test

import (
	"encoding/pem"
	"fmt"
	"log"
	"log/slog"
	"net/http/httptest"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCredentialProcessNeedsNoShell(t *testing.T) {
	isolated(t, func(m *mock) {
		cat, err := exec.LookPath("cat")
		require.NoError(t, err)
		t.Setenv("PATH", t.TempDir())
		key := m.write("THE KEY", `{"AccessKeyId": "printed", "SecretAccessKey": "secret"}`)
		process := fmt.Sprintf("credential_process = %s %q\n", cat, key)

		m.write("AWS_CONFIG_FILE", "[default]\nrole_arn = arn:profile\nsource_profile = base\n[profile base]\n"+process)
		require.Equal(t, "role-of-printed session", m.signerOf(open(t, m.url())))

		m.write("AWS_CONFIG_FILE", "")
		m.write("AWS_SHARED_CREDENTIALS_FILE", "[default]\n"+process)
		require.Equal(t, "printed ", m.signerOf(open(t, m.url())))

		m.write("AWS_SHARED_CREDENTIALS_FILE", "[default]\ncredential_process = TOKEN=hunter2 program\n")
		err = open(t, m.url()).Delete(t.Context(), "object")
		require.ErrorContains(t, err, "not found")
		require.NotContains(t, err.Error(), "hunter2")
	})
}

func TestCABundleAppliesToBucketAndTokenService(t *testing.T) {
	isolated(t, func(m *mock) {
		server := httptest.NewTLSServer(m)
		defer server.Close()
		url := "s3://test/a?endpoint=" + server.URL
		m.write("AWS_WEB_IDENTITY_TOKEN_FILE", "token")
		require.ErrorContains(t, open(t, url).Delete(t.Context(), "object"), "certificate")

		t.Setenv("AWS_ENDPOINT_URL_STS", server.URL)
		bundle := m.write("BUNDLE", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})))
		m.write("AWS_CONFIG_FILE", "[default]\nca_bundle = "+bundle)
		m.request(open(t, url))

		m.write("AWS_CONFIG_FILE", "")
		t.Setenv("AWS_CA_BUNDLE", bundle)
		m.request(open(t, url))

		t.Setenv("AWS_PROFILE", "missing")
		m.request(open(t, url))
	})
}

func TestIgnoredBlockOfCABundleIsLogged(t *testing.T) {
	isolated(t, func(m *mock) {
		server := httptest.NewTLSServer(m)
		defer server.Close()
		var log strings.Builder
		defer slog.SetDefault(slog.Default())
		slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
		block := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
		m.write("AWS_WEB_IDENTITY_TOKEN_FILE", "token")
		bundle := m.write("AWS_CA_BUNDLE", block+"  "+block+block+block[:100])
		open(t, "s3://test/a?endpoint="+server.URL)
		require.Equal(t, 1, strings.Count(log.String(), "WARN"))
		require.Contains(t, log.String(), bundle+" is ignored, because 2 of 4 certificates cannot be read")
	})
}

func TestCABundleWithAByteOrderMark(t *testing.T) {
	isolated(t, func(m *mock) {
		server := httptest.NewTLSServer(m)
		defer server.Close()
		url := "s3://test/a?endpoint=" + server.URL
		profile := "[default]\nrole_arn = arn:profile\nweb_identity_token_file = " + m.write("TOKEN", "token")
		t.Setenv("AWS_ENDPOINT_URL_STS", server.URL)
		bundle := m.write("BUNDLE", "\ufeff"+string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})))
		m.write("AWS_CONFIG_FILE", profile+"\nca_bundle = "+bundle)
		m.request(open(t, url))

		m.write("AWS_CONFIG_FILE", profile)
		t.Setenv("AWS_CA_BUNDLE", bundle)
		m.request(open(t, url))
	})
}

func TestCredentialFilesInUTF16(t *testing.T) {
	const text = "\xff\xfe[\x00d\x00e\x00f\x00a\x00u\x00l\x00t\x00]\x00\r\x00\n\x00"
	for _, variable := range []string{"AWS_SHARED_CREDENTIALS_FILE", "AWS_WEB_IDENTITY_TOKEN_FILE"} {
		t.Run(variable, func(t *testing.T) {
			isolated(t, func(m *mock) {
				server := httptest.NewServer(m)
				defer server.Close()
				t.Setenv("AWS_ENDPOINT_URL_STS", server.URL)
				m.write(variable, text)
				require.ErrorContains(t, open(t, "s3://test/a?endpoint="+server.URL).Delete(t.Context(), "object"), "UTF-16")
			})
		})
	}
}

func TestConfiguredEndpointsCanBeIgnored(t *testing.T) {
	isolated(t, func(m *mock) {
		m.write("AWS_WEB_IDENTITY_TOKEN_FILE", "token")
		t.Setenv("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true")
		for _, name := range []string{"AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL_STS"} {
			t.Setenv(name, "invalid://")
		}
		m.request(open(t, m.url()))
		open(t, "s3://test/a") // Open sends no request, but would reject the endpoint.
	})
}

func TestUnusableSettingsAreReported(t *testing.T) {
	isolated(t, func(m *mock) {
		var logged strings.Builder
		log.SetOutput(&logged)
		setKeys(t)
		t.Setenv("AWS_PROFILE", "misspelt")
		b := open(t, m.url())
		require.Contains(t, logged.String(), "misspelt")
		m.mu.Lock()
		m.expired = true
		m.mu.Unlock()
		require.ErrorContains(t, b.Delete(t.Context(), "object"), "misspelt")
	})
}

func TestProfileSurvivesAnUnusableSetting(t *testing.T) {
	isolated(t, func(m *mock) {
		setKeys(t)
		t.Setenv("AWS_CA_BUNDLE", "missing")
		m.write("AWS_CONFIG_FILE", "[default]\nregion = of-profile\n")
		require.Contains(t, m.request(open(t, m.url())).Header.Get("Authorization"), "/of-profile/")
	})
}
