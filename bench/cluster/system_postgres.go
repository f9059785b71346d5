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

// connectPostgres gives a pool for the primary, which keeps at least so many connections.
func connectPostgres(ctx context.Context, c nodeConfig, minConns int) (postgresStore, error) {
	pool, err := pgxpool.New(ctx, fmt.Sprintf("postgres://bench@%s/postgres?sslmode=disable&pool_max_conns=%d&pool_min_conns=%d",
		c.Fronts[0], postgresConnections, minConns))
	return postgresStore{pool}, err
}

// A postgresNode looks after the primary, if it is the first node, or else a standby. It calls the primary.
// A commit waits until one standby has synced it.
type postgresNode struct {
	postgresStore
	config nodeConfig
	user   *syscall.Credential // nil unless this process is root's, for whom Postgres refuses to run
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

// chownToPostgres has the user postgres own a node's directory, and pass through that of the cluster.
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

// command prepares one of Postgres's programs. When this process ends it gets SIGQUIT, and not the SIGKILL of the
// node's process group, so that a server ends its children and frees its shared memory.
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
		create = n.command("pg_basebackup", "-U", "bench", "-h", host, "-p", port, "--write-recovery-conf", "--checkpoint=fast", "--no-sync")
	}
	if out, err := create.CombinedOutput(); err != nil {
		return fmt.Errorf("%w; put the programs of Postgres into the path, and -dir where they can reach it: %s", err, out)
	}
	host, port, _ := net.SplitHostPort(n.config.clientAddr())
	n.server = n.command("postgres", "-h", host, "-p", port, "-k", "", "-c", "synchronous_commit=on", "-c", "synchronous_standby_names=ANY 1 (*)",
		"-c", "shared_buffers=256MB", "-c", "hot_standby=off", "-c", "jit=off", "-c", "wal_keep_size=512MB",
		"-c", "enable_seqscan=off") // Plans that were made for empty tables would stay.
	if err := n.server.Start(); err != nil {
		return err
	}
	defer n.pool.Reset() // so that only the callers have connections
	if !n.isLeader() {
		return nil
	}
	return retryUntilSuccess(ctx, 15*time.Second, n.createTables)
}

// createTables fails until both standbys follow.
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

// cpuTime is that of the server and of its present children.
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
