package tidy

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

func TestReleaseScript_TagsOnlyAfterGreenCIAndBuild(t *testing.T) {
	t.Parallel()

	// The script runs in a repository of one empty module, with stand-ins for GitHub and the build.
	const release = `
		mkdir "$COPY/scripts"
		cp scripts/release.sh scripts/each-module.sh "$COPY/scripts"
		cp go.mod "$COPY"
		cd "$COPY"
		unset GOWORK "${!GIT_@}"
		export GIT_CONFIG_GLOBAL=/dev/null
		go work init .
		echo '## [0.1.0]' >CHANGELOG.md
		echo 'mkdir dist && touch dist/SHA256SUMS && $BUILD' >scripts/build.sh
		chmod +x scripts/*
		git init --quiet --initial-branch main
		git add .
		git -c user.name=Ann -c user.email=ann@example.com commit --quiet --message first
		git remote add origin "$COPY"
		gh() { [[ $* == *"--commit $(git rev-parse HEAD)"* ]] && echo "$CONCLUSION"; }
		go() { if [[ $* == "env GOVERSION" ]]; then echo "$RELEASE_GO"; else command go "$@"; fi; }
		export -f gh go
		scripts/release.sh v0.1.0`

	for _, test := range []struct {
		name, conclusion, build, goVersion string
		want                               bool
	}{
		{"green", "success", "true", "go1.26.12", true},
		{"green with Go 1.27", "success", "true", "go1.27.3", true},
		{"CI failed", "failure", "true", "go1.26.12", false},
		{"CI not finished", "", "true", "go1.26.12", false},
		{"build failed", "success", "false", "go1.26.12", false},
		{"unpatched Go 1.26", "success", "true", "go1.26.8", false},
		{"unpatched Go 1.27", "success", "true", "go1.27.2", false},
		{"release candidate", "success", "true", "go1.28rc1", false},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			if testing.Short() {
				t.Skip("it needs Git; set -short=false")
			}

			dir := t.TempDir()
			command := exec.CommandContext(t.Context(), "bash", "-ec", release)
			command.Dir = "../../.."
			command.Env = append(os.Environ(),
				"COPY="+dir, "CONCLUSION="+test.conclusion, "BUILD="+test.build, "RELEASE_GO="+test.goVersion)
			output, err := command.CombinedOutput()
			if (err == nil) != test.want {
				t.Fatalf("got %v, want success: %t\n%s", err, test.want, output)
			}

			for _, file := range []string{".git/refs/tags/v0.1.0", "dist/v0.1.0/SHA256SUMS"} {
				if _, err := os.Stat(filepath.Join(dir, file)); (err == nil) != test.want {
					t.Errorf("%s exists: %t, want %t", file, err == nil, test.want)
				}
			}
		})
	}
}
