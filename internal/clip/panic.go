package clip

import (
	"fmt"
	"path"
	"runtime"
	"strings"
)

// Panic describes a recovered panic by its value and top three stack frames. Call it from the
// deferred function that recovered.
func Panic(value any) string {
	pcs := make([]uintptr, 64)
	frames := runtime.CallersFrames(pcs[:runtime.Callers(1, pcs)])
	var top []string
	panicked := false
	for more := true; more && len(top) < 3; {
		var f runtime.Frame
		f, more = frames.Next()
		// Skip the frames up to the panic, and those of the runtime that raised it.
		if panicked && (len(top) > 0 || !strings.HasPrefix(f.Function, "runtime.")) {
			top = append(top, fmt.Sprintf("%s (%s:%d)", path.Base(f.Function), path.Base(f.File), f.Line))
		}
		panicked = panicked || f.Function == "runtime.gopanic"
	}
	return message(fmt.Sprint(value), Reason/2) + ", at " + strings.Join(top, ", ") // leave room for the frames
}
