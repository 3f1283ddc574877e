package cli

import (
	"fmt"
	"runtime"
	"runtime/debug"

	"github.com/alecthomas/kong"
)

// VersionCommand prints build information.
type VersionCommand struct{}

// Run prints the version.
func (*VersionCommand) Run(app *kong.Kong, out Output) error {
	_, err := fmt.Fprintln(out.Stdout, app.Model.Vars()["version"])
	return err
}

// versionText formats the module version, VCS revision and Go version on one line, omitting any
// that the build did not record.
func versionText(info *debug.BuildInfo, ok bool) string {
	text := "(devel)"
	platform := runtime.Version() + " " + runtime.GOOS + "/" + runtime.GOARCH
	if !ok {
		return text + ", " + platform
	}
	if info.Main.Version != "" {
		text = info.Main.Version
	}

	setting := map[string]string{}
	for _, s := range info.Settings {
		setting[s.Key] = s.Value
	}

	if revision := setting["vcs.revision"]; revision != "" {
		text += ", revision " + revision
		if setting["vcs.time"] != "" {
			text += " of " + setting["vcs.time"]
		}
		if setting["vcs.modified"] == "true" {
			text += ", with changes"
		}
	}

	return text + ", " + platform
}
