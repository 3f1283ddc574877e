package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/cmd/internal/cli"
)

func TestMigrateGenerate_PrintsSelectedFeaturesWithoutDrops(t *testing.T) {
	t.Parallel()
	code, out, stderr := runHere(t, "migrate", "generate", "--dialect", "mysql", "--features", "keys,inbox")
	if code != cli.ExitOK || !strings.Contains(out, "operations") ||
		strings.Contains(out, "outbox_events") || strings.Contains(out, "DROP") {
		t.Errorf("got %d, %q, %q", code, out, stderr)
	}

	_, out, _ = runHere(t, "migrate", "generate", "--dialect", "mysql", "--global-keyspace", "settings")
	if !strings.Contains(out, `"column": "shard_key"`) || !strings.Contains(out, "`settings`.`retryproof_identities`") {
		t.Errorf("got %s, want a VSchema and tables in the global keyspace", out)
	}
	if _, out, _ := runHere(t, "migrate", "generate", "--dialect", "sqlite"); !strings.Contains(out, "outbox_events") {
		t.Errorf("got %q, want all features by default", out)
	}
}

func TestMigrateGenerate_SecondRunWritesNothing(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for range 2 {
		code, _, stderr := runHere(t, "migrate", "generate", "--dialect", "postgres", "--format", "golang-migrate", "--dir", dir)
		if files, _ := os.ReadDir(dir); code != cli.ExitOK || len(files) != 2 {
			t.Errorf("got %d, %q and files %v, want an up and a down file", code, stderr, files)
		}
	}
}

func TestMigrate_ManagesOnlySelectedFeatures(t *testing.T) {
	t.Parallel()
	url := "sqlite:" + filepath.Join(t.TempDir(), "shop.db")
	if code, _, stderr := runHere(t, "migrate", "--store", url, "--features", "operations", "up"); code != cli.ExitOK {
		t.Fatalf("up: got %d, %q", code, stderr)
	}
	if code, _, _ := runHere(t, "migrate", "--store", url, "--features", "outbox", "down"); code == cli.ExitOK {
		t.Error("down accepted --features, although the features share tables")
	}

	if _, out, _ := runHere(t, "migrate", "--store", url, "status"); strings.Count(out, "applied  table") != 8 {
		t.Errorf("got %s, want 8 tables applied", out)
	}
	code, out, _ := runHere(t, "migrate", "--store", url, "--features", "operations", "status")
	if code != cli.ExitOK || strings.Contains(out, "missing") {
		t.Errorf("got %d, %s, want nothing missing", code, out)
	}

	for _, command := range []string{"status", "work", "unknown", "sagas", "conflicts", "dead-letters", "log"} {
		if code, _, stderr := runHere(t, "admin", command, "--store", url, "--service", "shop"); code != cli.ExitOK {
			t.Errorf("admin %s: got %d, %q", command, code, stderr)
		}
	}
}
