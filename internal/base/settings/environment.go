package settings

import (
	"errors"
	"fmt"
	"os"
	"reflect"
	"strconv"
	"strings"
	"time"
)

// Variable is the value of KVSTORE_ and the name. An empty one counts as not set.
func Variable(name string) string { return os.Getenv(VariablePrefix + name) }

func environment() []string { return os.Environ() }

func readFile(name string) ([]byte, error) { return os.ReadFile(name) }

// Fill sets a field that is zero from a variable, if that is set.
func Fill[T any](field *T, name string, parse func(string) (T, error)) error {
	if Variable(name) == "" || !reflect.ValueOf(field).Elem().IsZero() {
		return nil
	}
	value, err := parse(Variable(name))
	if err != nil {
		return fmt.Errorf("KVSTORE_%s: %w", name, err)
	}
	*field = value
	return nil
}

// FillSecret is Fill from the variable, or else from the file that the variable with _FILE names.
func FillSecret(field *string, name string) error {
	if v := Variable(name); v != "" && strings.TrimSpace(v) == "" {
		return fmt.Errorf("KVSTORE_%s is only white space; give a secret, or leave it out", name)
	}
	return errors.Join(Fill(field, name, Text), Fill(field, name+"_FILE", Secret))
}

// Text is the parser that takes a value as it is.
func Text(s string) (string, error) { return s, nil }

// These parsers are those of the standard library, whose own errors speak of Go.
var (
	Int      = wanting("a whole number", strconv.Atoi)
	Float    = wanting("a number", func(s string) (float64, error) { return strconv.ParseFloat(s, 64) })
	Bool     = wanting("true or false", strconv.ParseBool)
	Duration = wanting("a duration such as 500ms, 10s or 2h", time.ParseDuration)
)

func wanting[T any](what string, parse func(string) (T, error)) func(string) (T, error) {
	return func(s string) (T, error) {
		value, err := parse(s)
		if err != nil {
			err = fmt.Errorf("%q is not %s", s, what)
		}
		return value, err
	}
}
