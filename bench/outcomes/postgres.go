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

	"github.com/jackc/pgx/v5/pgxpool"
)

// A database is a PostgreSQL server that belongs to one cell, with its data and socket in dir.
type database struct {
	bin, dir string
	owner    *syscall.Credential // nil for the current user
}

func createDatabase(dir string) (*database, error) {
	bin, err := exec.Command("pg_config", "--bindir").Output()
	if err != nil {
		return nil, fmt.Errorf("finding PostgreSQL: %w", err)
	}
	d := &database{bin: strings.TrimSpace(string(bin)), dir: dir}

	if os.Getuid() == 0 { // PostgreSQL does not run as root
		const nobody = 65534
		d.owner = &syscall.Credential{Uid: nobody, Gid: nobody}
		if err := os.Chown(dir, nobody, nobody); err != nil {
			return nil, err
		}
	}
	return d, d.control("init", "--options", "--username=bench --auth=trust --encoding=UTF8 --no-locale --no-sync")
}

func (d *database) control(args ...string) error {
	args = append(args, "--pgdata", "data", "--wait")
	cmd := exec.Command(filepath.Join(d.bin, "pg_ctl"), args...) //nolint:gosec // the user's own PostgreSQL
	cmd.Dir = d.dir
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: d.owner}

	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("pg_ctl %s: %w\n%s", args[0], err, output)
	}
	return nil
}

func (d *database) start() error {
	return d.control("start", "--log", "postgres.log", "--options", "-h '' -k "+d.dir)
}

// stop breaks every connection.
func (d *database) stop() error { return d.control("stop", "--mode=fast") }

func (d *database) restart() error {
	if err := d.stop(); err != nil {
		return err
	}
	time.Sleep(downtime)
	return d.start()
}

func connect(ctx context.Context, dir string) (*pgxpool.Pool, error) {
	const settings = "host=%s user=bench dbname=postgres pool_max_conns=%d"
	return pgxpool.New(ctx, fmt.Sprintf(settings, dir, 2*concurrency))
}
