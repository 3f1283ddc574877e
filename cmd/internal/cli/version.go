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

// versionText returns the module version, the Go version and the platform on one line. In a checkout, go
// build derives the module version from the commit's time and hash, and adds "+dirty" for local changes.
func versionText() string {
	version := "(devel)"
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" {
		version = info.Main.Version
	}
	return fmt.Sprintf("%s, %s %s/%s", version, runtime.Version(), runtime.GOOS, runtime.GOARCH)
}
