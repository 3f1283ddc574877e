package cli

import (
	"runtime/debug"
	"strings"
	"testing"
)

func TestVersionText_NamesRevision(t *testing.T) {
	t.Parallel()
	info := &debug.BuildInfo{
		Main: debug.Module{Version: "v1.2.3"},
		Settings: []debug.BuildSetting{
			{Key: "vcs.revision", Value: "abc"},
			{Key: "vcs.time", Value: "2026-03-01T00:00:00Z"},
			{Key: "vcs.modified", Value: "true"},
		},
	}
	if got, want := versionText(info, true), "v1.2.3, revision abc of 2026-03-01T00:00:00Z, with changes, go"; !strings.HasPrefix(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
