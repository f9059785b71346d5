package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"example.com/kvstore"
	"example.com/kvstore/cmd/kvctl/internal/records"
	"example.com/kvstore/lock"
)

// tokenVariable is the environment variable that passes the lock's fencing token to the command.
const tokenVariable = variablePrefix + "LOCK_TOKEN"

func lockCommand(out *output) *cobra.Command {
	cmd := &cobra.Command{
		Use: "lock NAME -- COMMAND...", Short: "Run a command while holding a distributed lock",
		Long: `Wait for a lock, run a command, release the lock, and exit with the command's code.

The command gets the lock's fencing token as $` + tokenVariable + `, and the signals
that are sent to kvctl. If the lock is lost or kvctl is killed, its process group
gets SIGTERM, and SIGKILL after a sixth of --ttl. A lost lock is exit code 12.`,
		Example: `  kvctl lock locks/nightly -- echo alone
  kvctl lock locks/nightly --no-wait --ttl 1m -- sh -c 'echo $` + tokenVariable + `'`,
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.ArgsLenAtDash() != 1 || len(args) < 2 {
				return errors.New("give a name, then --, then the command: kvctl lock NAME -- COMMAND")
			}
			return nil
		},
	}
	ttl := 30 * time.Second
	f := cmd.Flags()
	f.Var(newFlagWithParser(&ttl, "duration", records.ParseTTL), "ttl", "how long the lock stays held after its holder dies (default 30s)")
	noWait := f.Bool("no-wait", false, "exit at once if the lock is held")
	heldCode := f.Uint8("held-exit-code", exitConflict, "the exit `code` if --no-wait finds the lock held")
	group := addGroupFlag(cmd)
	return withCluster(cmd, out, func(ctx context.Context, r *remote, args []string) error {
		if _, err := exec.LookPath(args[1]); err != nil {
			// Report a missing command now, before a possibly long wait for the lock.
			return withShellExitCode(err)
		}
		name := group.key(args[0])
		l, err := lock.Try(ctx, r.Client, name, ttl)
		if !*noWait && (errors.Is(err, lock.ErrHeld) || kvstore.Retryable(err)) && ctx.Err() == nil {
			out.notef("waiting for %v", err)
			l, err = lock.Acquire(ctx, r.Client, name, ttl)
		}
		switch {
		case errors.Is(err, lock.ErrHeld) && *heldCode == 0:
			return nil
		case errors.Is(err, lock.ErrHeld):
			return exitError{err, int(*heldCode)}
		case err != nil:
			return withWriteExitCode(err)
		}
		result := runUnderLock(ctx, out, l, ttl, args[1:])
		err = l.Release(context.WithoutCancel(ctx))
		if errors.Is(result, lock.ErrLost) && !errors.Is(err, lock.ErrLost) {
			err = result
		}
		switch {
		case errors.Is(err, lock.ErrLost):
			out.printToStderr(describeError(err, exitLockLost))
			return exitStatus(exitLockLost)
		case err != nil:
			out.notef("%v", err)
		}
		return result
	})
}

// runUnderLock runs a command until it exits, and stops it if the lock is lost.
func runUnderLock(ctx context.Context, out *output, l *lock.Lock, ttl time.Duration, args []string) error {
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	j := newJob(cmd, fmt.Sprint(tokenVariable, "=", l.Token()), ttl)

	// Catch signals while the command runs, so that not even a repeated signal terminates kvctl.
	signals := make(chan os.Signal, 8)
	for _, s := range j.interceptedSignals() {
		if !signal.Ignored(s) {
			// Signals that are already ignored, for example under nohup, stay ignored.
			signal.Notify(signals, s)
		}
	}
	defer signal.Stop(signals)
	if err := errors.Join(ctx.Err(), l.Context().Err()); err != nil {
		return err
	}
	if err := j.start(out); err != nil {
		j.stopWatchdog()
		return withShellExitCode(err)
	}

	// Stop the job only once, so that its grace period starts at the first SIGTERM. Later calls wait for the first
	// call to finish.
	stop := sync.OnceFunc(j.stop)
	cancelStop := context.AfterFunc(l.Context(), stop)
	signalled, err := awaitJob(j, signals)
	cancelStop()
	if signalled || l.Context().Err() != nil {
		// Stop any children of the interrupted command, which would otherwise keep running without the lock.
		stop()
	}
	wasStopped := j.stopWatchdog()
	if wasStopped {
		stop()
		return fmt.Errorf("%w: kvctl was suspended for too long, so the command was stopped", lock.ErrLost)
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return exitStatus(shellExitCode(exit))
	}
	return err
}

// awaitJob forwards signals until the command exits, and reports whether it received any.
func awaitJob(j *job, signals <-chan os.Signal) (signalled bool, err error) {
	ended := make(chan error, 1)
	go func() { ended <- j.Wait() }()
	for {
		select {
		case s := <-signals:
			j.forwardSignal(s)
			signalled = true
		case err := <-ended:
			return signalled, err
		}
	}
}

// withShellExitCode gives a failure to start a command the exit code that a shell would use.
func withShellExitCode(err error) error {
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		return exitError{err, exitNoCommand}
	}
	return exitError{err, exitCannotRun}
}
