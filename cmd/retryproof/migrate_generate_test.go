package main

import (
	"os"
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
