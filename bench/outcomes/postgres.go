package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// A database is a PostgreSQL server that belongs to one cell, with its data and socket in dir.
type database struct {
	bin, dir string
	owner    *syscall.SysProcAttr // nil for the current user
	running  bool
}

func primaryDir(dir string) string { return filepath.Join(dir, "primary") }
func standbyDir(dir string) string { return filepath.Join(dir, "standby") }

// startDatabase starts an empty server or, if primary is not nil, an asynchronous standby of that.
func startDatabase(dir string, primary *database) (*database, error) {
	bin, err := exec.Command("pg_config", "--bindir").Output()
	if err != nil {
		return nil, fmt.Errorf("finding PostgreSQL: %w", err)
	}
	d := &database{bin: strings.TrimSpace(string(bin)), dir: dir}

	if err := os.Mkdir(dir, 0o700); err != nil {
		return nil, err
	}
	if os.Getuid() == 0 { // PostgreSQL does not run as root
		const nobody = 65534
		d.owner = runAs(nobody)
		for _, path := range []string{filepath.Dir(dir), dir} {
			if err := os.Chown(path, nobody, nobody); err != nil {
				return nil, err
			}
		}
	}

	if primary == nil {
		err = d.control("init", "--options", "--username=bench --auth=trust --encoding=UTF8 --no-locale --no-sync")
	} else {
		err = d.run("pg_basebackup", "--host", primary.dir, "--username=bench", "--pgdata=data",
			"--write-recovery-conf", "--checkpoint=fast", "--no-sync")
	}
	if err != nil {
		return nil, err
	}
	return d, d.start()
}

func (d *database) control(args ...string) error {
	return d.run("pg_ctl", append(args, "--pgdata", "data", "--wait")...)
}

// run runs one of PostgreSQL's programs in d.dir, as the owner of the data.
func (d *database) run(program string, args ...string) error {
	cmd := exec.Command(filepath.Join(d.bin, program), args...) //nolint:gosec // the user's own PostgreSQL
	cmd.Dir = d.dir
	cmd.SysProcAttr = d.owner

	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w\n%s", program, args[0], err, output)
	}
	return nil
}

func (d *database) start() error {
	d.running = true
	return d.control("start", "--log", "postgres.log", "--options", "-h '' -k "+d.dir)
}

// crash stops the server without a checkpoint, if it is running.
func (d *database) crash() error {
	if !d.running {
		return nil
	}
	d.running = false
	return d.control("stop", "--mode=immediate")
}

// restart stops the server, which breaks every connection, and starts it again after downtime.
func (d *database) restart() error {
	if err := d.control("stop", "--mode=fast"); err != nil {
		return err
	}
	time.Sleep(downtime)
	return d.start()
}

func (d *database) connect(ctx context.Context) (*pgx.Conn, error) {
	return pgx.Connect(ctx, "user=bench dbname=postgres host="+d.dir)
}

// holds returns a function that evaluates an SQL condition.
func (d *database) holds(ctx context.Context, condition string) func() (bool, error) {
	return func() (bool, error) {
		conn, err := d.connect(ctx)
		if err != nil {
			return false, err
		}
		defer func() { _ = conn.Close(ctx) }()

		var holds bool
		err = conn.QueryRow(ctx, "SELECT "+condition).Scan(&holds)
		return holds, err
	}
}

// stopReplicating disconnects the standby d from its primary.
func (d *database) stopReplicating(ctx context.Context) error {
	conn, err := d.connect(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()

	if _, err := conn.Exec(ctx, "ALTER SYSTEM SET primary_conninfo = ''"); err != nil {
		return err
	}
	return d.control("reload")
}

// connect returns a pool that follows a failover.
func connect(ctx context.Context, dir string) (*pgxpool.Pool, error) {
	const settings = "host=%s,%s target_session_attrs=read-write user=bench dbname=postgres pool_max_conns=%d"
	return pgxpool.New(ctx, fmt.Sprintf(settings, primaryDir(dir), standbyDir(dir), 2*concurrency))
}
