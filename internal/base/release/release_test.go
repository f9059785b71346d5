package release

import (
	"fmt"
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVersionIsThatOfTheChangelog(t *testing.T) {
	changelog, err := os.ReadFile("../../../CHANGELOG.md")
	require.NoError(t, err)
	heading := regexp.MustCompile(`(?m)^## (\S+)`).FindSubmatch(changelog)
	require.NotNil(t, heading, "the changelog has no entry")

	newest := string(heading[1])
	if newest == "Unreleased" {
		require.Regexp(t, `^v\d+\.\d+\.\d+-dev$`, Version)
	} else {
		require.Equal(t, "v"+newest, Version)
	}
}

func TestNumberIsThatOfTheVersion(t *testing.T) {
	var major, minor, patch int
	_, err := fmt.Sscanf(Version, "v%d.%d.%d", &major, &minor, &patch)
	require.NoError(t, err)
	require.Equal(t, major*1_000_000+minor*1_000+patch, Number)
}
