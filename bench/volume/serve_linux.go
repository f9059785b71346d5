package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"runtime/trace"
	"strconv"
	"strings"
	"syscall"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/lsm/vfs"
)

const traceDuration = 10 * time.Second

func serve(args []string) error {
	if err := copyFlagsToEnv(args); err != nil {
		return err
	}
	iops, iopsErr := limitFromEnv("VOLUME_IOPS", "3000")
	mb, mbErr := limitFromEnv("VOLUME_MB_PER_SECOND", "125")
	o := &kvstore.Options{Logger: slog.Default()}
	dir, err := o.FromEnv()
	if err := errors.Join(iopsErr, mbErr, err); err != nil {
		return err
	}
	o.FS = newLimitedFS(vfs.OS, newQueue(iops, mb*1e6), deviceBytesRead)

	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGUSR1)
	db, err := kvstore.Open(dir, o)
	if err != nil {
		return err
	}
	err = json.NewEncoder(os.Stdout).Encode(map[string]string{"node": o.NodeID, "listen": db.Addr()})
	for err == nil && <-signals == syscall.SIGUSR1 {
		err = writeTrace(fmt.Sprintf("%s-%d.trace", dir, time.Now().Unix()))
	}
	return errors.Join(err, db.Close())
}

// copyFlagsToEnv sets the variable of each flag, so that Options.FromEnv parses the values as kvctl would.
func copyFlagsToEnv(args []string) error {
	if len(args) == 0 || args[0] != "serve" {
		return errors.New("begin with serve, or name this program in the flag -kvctl of bench/large")
	}
	flags := flag.NewFlagSet("serve", flag.ExitOnError)
	for _, name := range []string{"dir", "node-id", "listen", "seeds", "memory-bytes"} {
		variable := "KVSTORE_" + strings.ToUpper(strings.ReplaceAll(name, "-", "_"))
		flags.Func(name, "as for kvctl serve", func(value string) error { return os.Setenv(variable, value) })
	}
	for _, name := range []string{"output", "http", "redis"} {
		flags.String(name, "", "ignored")
	}
	return flags.Parse(args[1:])
}

func limitFromEnv(variable, byDefault string) (float64, error) {
	text := cmp.Or(os.Getenv(variable), byDefault)
	limit, err := strconv.ParseUint(text, 10, 32)
	if err != nil || limit == 0 {
		return 0, fmt.Errorf("%s is %q; set it to a positive whole number", variable, text)
	}
	return float64(limit), nil
}

func writeTrace(name string) error {
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	err = trace.Start(f)
	if err == nil {
		time.Sleep(traceDuration)
		trace.Stop()
	}
	return errors.Join(err, f.Close())
}
