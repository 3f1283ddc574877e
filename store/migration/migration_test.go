package migration_test

import (
	"strings"
	"testing"
	"testing/fstest"

	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/migration"
)

// The drivers' tests apply the generated files with the real tools.

func TestGenerate_AddsOnlyWhatIsMissing(t *testing.T) {
	t.Parallel()
	for _, dialect := range []string{"postgres", "mysql", "sqlite"} {
		dir := fstest.MapFS{"008_users.sql": {}, "009_backfill.go": {}, "README.md": {}}
		config := migration.Config{Dialect: dialect, Existing: dir}

		for _, step := range []struct {
			feature          store.Feature
			name, has, lacks string
		}{
			{store.FeatureKeys, "010_retryproof.sql", "operations", "outbox_events"},
			{store.FeatureOutbox, "011_retryproof.sql", "outbox_events", "operations"},
		} {
			config.Features = append(config.Features, step.feature)
			files, err := migration.Generate(config)
			if err != nil || len(files) != 1 {
				t.Fatalf("%s: got %v, %v, want one file", dialect, files, err)
			}

			file := files[0]
			if file.Name != step.name || !strings.Contains(file.SQL, step.has) || strings.Contains(file.SQL, step.lacks) {
				t.Errorf("%s: got %v, want %+v", dialect, file, step)
			}
			dir[file.Name] = &fstest.MapFile{Data: []byte(strings.ReplaceAll(file.SQL, "\n", "\r\n"))}
		}

		if files, err := migration.Generate(config); err != nil || files != nil {
			t.Errorf("%s: got %v, %v, want nothing", dialect, files, err)
		}
	}
}

func TestGenerate_RejectsInvalidConfig(t *testing.T) {
	t.Parallel()
	for _, config := range []migration.Config{
		{},
		{Dialect: "mysql", Format: "flyway"},
		{Dialect: "sqlite", GlobalKeyspace: "settings"},
		{Dialect: "mysql", Namespace: "a; b"},
		{Dialect: "postgres", Namespace: "pg_x"},
		{Dialect: "sqlite", Namespace: "sqlite_"},
		{Dialect: "mysql", Features: []store.Feature{"key"}},
	} {
		if _, err := migration.Generate(config); err == nil {
			t.Errorf("%+v was accepted", config)
		}
	}
}
