package rediscopy

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseURL(t *testing.T) {
	for text, want := range map[string]Endpoint{
		"redis://h":                {Addr: "h:6379", Password: "env"},
		"redis://ann@h/":           {Addr: "h:6379", User: "ann", Password: "env"},
		"REDISS://:a%40@[::1]:1/2": {Addr: "[::1]:1", Password: "a@", Database: 2, TLS: true},
		"redis://ann:1/#?@:@h:1":   {Addr: "h:1", User: "ann", Password: "1/#?@:"},
	} {
		got, err := ParseURL(text, "env")
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	for _, text := range []string{
		"redis://", "redis://ann:hush", "redis://ann:hush:1", "redis://:hush%@h", "redis://:hush@h:99999", "redis://:hush@h/-1",
		"redis://h?password=hush", "redis//:hush@h", "redis:hush@h", "reddis://:hush@h", "ann:hush@h:1", `"redis://:hush@h"`,
	} {
		require.True(t, IsURL(text), text)
		_, err := ParseURL(text, "")
		require.Error(t, err, text)
		require.NotContains(t, err.Error(), "hush")
	}
	for _, file := range []string{"", "redis.json", "redis/a@b.csv", "./redis//a.csv", "redis:6379.json", `C:\a@b.csv`, "C://a.csv"} {
		require.False(t, IsURL(file), file)
	}
}

func FuzzParseURL(f *testing.F) {
	f.Add("ann", "/1#", "h:1/2")
	f.Fuzz(func(t *testing.T, user, password, rest string) {
		e, err := ParseURL("redis://"+user+":hush"+password+"@"+rest, "")
		other, _ := ParseURL("redis://"+user+":mute"+password+"@"+rest, "")
		require.Equal(t, other.Addr, e.Addr)
		require.NotContains(t, fmt.Sprint(err), "hush")
	})
}

func FuzzParseStrings(f *testing.F) {
	for _, s := range []string{"", "*0\r\n", "*1\r\n$9\r\na\r\n", "*-1\r\n", "-MOVED 1 h:1\r\n", "*99999999999\r\n"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, text string) {
		parseStrings(text)
		got, ok := parseStrings(fmt.Sprintf("*2\r\n$%d\r\n%s\r\n$0\r\n\r\n", len(text), text))
		require.True(t, ok)
		require.Equal(t, []string{text, ""}, got)
	})
}

func FuzzWithoutPassword(f *testing.F) {
	for _, url := range []string{"redis://h", "redis://hush@h/1", "rediss://ann:hu:s@h@h:1", "redis://:hush@h", "redis://ann:@h"} {
		f.Add(url, "")
		f.Add(url, "other")
	}
	f.Fuzz(func(t *testing.T, url, password string) {
		want, err := ParseURL(url, password)
		if err != nil {
			return
		}
		url, _ = WithoutPassword(url, password)
		got, err := ParseURL(url, "")
		require.NoError(t, err)
		want.Password = ""
		require.Equal(t, want, got)
	})
}

func FuzzParsePairs(f *testing.F) {
	f.Add("# Keyspace\r\ndb0:keys=1,expires=0\r\nrole:slave")
	f.Fuzz(func(t *testing.T, info string) {
		pairs := parsePairs(info+"\r\nrole:master\r\n", "\n", ":")
		require.Equal(t, "master", pairs["role"])
	})
}
