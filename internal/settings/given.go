package settings

import (
	"cmp"
	"errors"
	"slices"
	"time"
)

// Given records which settings the operator has given, by the names of their flags. The value is false for a setting
// that is given, but empty. Given holds no values, which may be secrets.
type Given map[string]bool

// GivenByEnv returns the settings whose variables exist.
func GivenByEnv() Given {
	given := Given{}
	for _, flag := range ServeFlags {
		if value, exists := lookupEnv(EnvVarForFlag(flag)); exists {
			given.Add(flag, value)
		}
	}
	return given
}

// Add records that the setting of a flag is given as value.
func (g Given) Add(flag, value string) {
	if isOn, err := ParseBool(value); flag == "archive-unencrypted" && err == nil && !isOn {
		// This is the default, and no sign that an archive is wanted.
		delete(g, flag)
		return
	}
	g[flag] = value != ""
}

// Has reports whether any of the flags, or its -file form, has a value.
func (g Given) Has(flags ...string) bool {
	return slices.ContainsFunc(flags, func(flag string) bool { return g[flag] || g[flag+"-file"] })
}

// IsEmpty reports whether the flag is given without a value.
func (g Given) IsEmpty(flag string) bool {
	hasValue, isGiven := g[flag]
	return isGiven && !hasValue
}

// CheckDrain returns an error if a drain leaves an owner too little of stopWithin to hand its data over.
func CheckDrain(drain, stopWithin time.Duration) error {
	if stopWithin < 0 || drain <= cmp.Or(stopWithin, DefaultStopWithin)/2 {
		return nil
	}
	return errors.New("--drain takes more than half of --stop-within, which leaves too little for a handover; " +
		"shorten it, or lengthen the grace period")
}
