//go:build peers && linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"example.com/kvstore/bench/internal/meter"
)

func init() {
	systems["postgres"] = system{open: openPostgres, dial: dialPostgres, nodes: 3, alwaysSyncs: true}
}

// postgresConnections is the size of the callers' pool.
const postgresConnections = 32

func dialPostgres(ctx context.Context, c nodeConfig) (store, error) {
	return connectPostgres(ctx, c, postgresConnections)
}

// connectPostgres returns a store whose pool keeps at least minConns connections to the primary.
func connectPostgres(ctx context.Context, c nodeConfig, minConns int) (postgresStore, error) {
	pool, err := pgxpool.New(ctx, fmt.Sprintf("postgres://bench@%s/postgres?sslmode=disable&pool_max_conns=%d&pool_min_conns=%d",
		c.Fronts[0], postgresConnections, minConns))
	return postgresStore{pool}, err
}

// A postgresNode supervises one Postgres server: the primary on the first node, and a standby on the others. All
// calls go to the primary. A commit waits until one standby has synced it.
type postgresNode struct {
	postgresStore
	config nodeConfig
	// user is the account that runs the server. It is set only if this process is root, because Postgres refuses to
	// run as root.
	user   *syscall.Credential
	server *exec.Cmd
}

func openPostgres(c nodeConfig) (_ node, err error) {
	n := &postgresNode{config: c}
	if os.Getuid() == 0 {
		if n.user, err = chownToPostgres(c.Dir); err != nil {
			return nil, err
		}
	}
	n.postgresStore, err = connectPostgres(context.Background(), c, 0)
	return n, err
}

// chownToPostgres makes the postgres user the owner of dir, lets it traverse the parent directory, and returns its
// credentials.
func chownToPostgres(dir string) (*syscall.Credential, error) {
	u, err := user.Lookup("postgres")
	if err != nil {
		return nil, fmt.Errorf("%w; add that user, or do not run as root", err)
	}
	uid, errUID := strconv.Atoi(u.Uid)
	gid, errGID := strconv.Atoi(u.Gid)
	if err := errors.Join(errUID, errGID); err != nil {
		return nil, err
	}
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, errors.Join(os.Chown(dir, uid, gid), os.Chmod(filepath.Dir(dir), 0o711))
}

// command prepares a Postgres program to run in its own process group. When this process exits, the program
// receives SIGQUIT instead of the node's SIGKILL, so that a server can stop its children and free its shared
// memory.
func (n *postgresNode) command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(program, append([]string{"-D", "."}, args...)...)
	cmd.Dir = n.config.Dir
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: n.user, Setpgid: true, Pdeathsig: syscall.SIGQUIT}
	return cmd
}

// ready makes the data directory and starts the server. A standby begins with a copy of the primary.
func (n *postgresNode) ready(ctx context.Context) error {
	create := n.command("initdb", "-U", "bench", "-A", "trust", "--locale=C", "--no-sync")
	if !n.isLeader() {
		if err := retryUntilSuccess(ctx, time.Second, n.pool.Ping); err != nil {
			return err
		}
		host, port, _ := net.SplitHostPort(n.config.Fronts[0])
		create = n.command("pg_basebackup", "-U", "bench", "-h", host, "-p", port,
			"--write-recovery-conf", "--checkpoint=fast", "--no-sync")
	}
	if out, err := create.CombinedOutput(); err != nil {
		return fmt.Errorf("%w; put the programs of Postgres into the path, and -dir where they can reach it: %s", err, out)
	}
	host, port, _ := net.SplitHostPort(n.config.clientAddr())
	n.server = n.command("postgres", "-h", host, "-p", port, "-k", "",
		"-c", "synchronous_commit=on", "-c", "synchronous_standby_names=ANY 1 (*)",
		"-c", "shared_buffers=256MB", "-c", "hot_standby=off", "-c", "jit=off", "-c", "wal_keep_size=512MB",
		"-c", "enable_seqscan=off") // Otherwise, plans made for empty tables would stay cached.
	if err := n.server.Start(); err != nil {
		return err
	}
	// Close the setup connections, so that only the callers are connected during the measurement.
	defer n.pool.Reset()
	if !n.isLeader() {
		return nil
	}
	return retryUntilSuccess(ctx, 15*time.Second, n.createTables)
}

// createTables creates the schema. It fails unless both standbys are replicating.
func (n *postgresNode) createTables(ctx context.Context) error {
	const countStandbys = `select count(*) from pg_stat_replication where sync_state = 'quorum' and application_name <> 'pg_basebackup'`
	var standbys int
	if err := n.pool.QueryRow(ctx, countStandbys).Scan(&standbys); err != nil {
		return err
	}
	if standbys < len(n.config.Fronts)-1 {
		return errors.New("a standby is missing")
	}
	_, err := n.pool.Exec(ctx, postgresTables)
	return err
}

func (n *postgresNode) isLeader() bool { return n.config.index() == 0 }

func (n *postgresNode) fill(ctx context.Context, keys []string, values [][]byte) error {
	return n.exec(ctx, `insert into kv select unnest($1::text[]), unnest($2::bytea[])`+orOverwrite, keys, values)
}

// cpuTime returns the CPU time of the server and its running child processes.
func (n *postgresNode) cpuTime(context.Context) (time.Duration, error) {
	server := n.server.Process.Pid
	sum := meter.Process(server).CPU()
	children, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", server))
	for child := range strings.FieldsSeq(string(children)) {
		pid, _ := strconv.Atoi(child) // The kernel writes numbers.
		sum += meter.Process(pid).CPU()
	}
	return sum, err
}
