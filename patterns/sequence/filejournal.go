package sequence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/retryproof/retryproof/internal/durable"
	"github.com/retryproof/retryproof/retrytype"
)

// FileJournal stores counters in a directory on a local disk, which several processes may share.
//
// Each issued number is a file whose name ends in that number. Files are created exclusively and
// removed only when a higher one exists, so a recreated file is recognized as stale. The file and
// directory are synced before a number is returned; a crash leaves it either consumed or free.
type FileJournal struct{ dir string }

var _ Journal = (*FileJournal)(nil)

// OpenFileJournal opens the journal in dir, creating the directory if necessary.
func OpenFileJournal(dir string) (*FileJournal, error) {
	if err := cmp.Or(os.MkdirAll(dir, 0o700), durable.SyncDir(filepath.Dir(filepath.Clean(dir)))); err != nil {
		return nil, fmt.Errorf("sequence: journal: %w", err)
	}
	return &FileJournal{dir}, nil
}

// Load implements [Journal]: it returns the highest number that the counter has issued, read from
// the file names in the journal's directory, or 0.
func (j *FileJournal) Load(ctx context.Context, id CounterID) (int64, error) {
	if ctx.Err() != nil {
		return 0, context.Cause(ctx)
	}
	taken, err := j.taken(id)
	return slices.Max(append(taken, 0)), err
}

// Advance implements [Journal]: it durably creates the file for the number to and removes those of
// lower numbers. It returns false if the counter is not at from or another process raised it first.
func (j *FileJournal) Advance(ctx context.Context, id CounterID, from, to int64) (bool, error) {
	if current, err := j.Load(ctx, id); err != nil || current != from || to <= from {
		return false, err
	}

	created, err := j.create(j.path(id, to))
	if err != nil || !created {
		return false, err
	}

	taken, err := j.taken(id)
	if err != nil {
		return false, err
	}
	// Another process may have issued the number to, advanced further and removed that number's file.
	// Creating the file again then succeeds, so check that no higher number exists.
	if slices.Max(append(taken, 0)) > to {
		return false, nil
	}

	for _, n := range taken {
		if n < to { // a failed removal is retried on the next call
			_ = os.Remove(j.path(id, n))
		}
	}
	return true, nil
}

// create durably creates a file. It returns false if the file already exists.
func (j *FileJournal) create(path string) (bool, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600) //nolint:gosec // trusted directory
	if errors.Is(err, fs.ErrExist) {
		return false, nil
	}
	if err == nil {
		err = errors.Join(f.Sync(), f.Close(), durable.SyncDir(j.dir))
	}
	if err != nil {
		return false, fmt.Errorf("sequence: journal: %w", err)
	}
	return true, nil
}

// taken returns the counter's issued numbers whose files are still in the journal directory.
func (j *FileJournal) taken(id CounterID) ([]int64, error) {
	entries, err := os.ReadDir(j.dir)
	if err != nil {
		return nil, fmt.Errorf("sequence: journal: %w", err)
	}

	var out []int64
	for _, e := range entries {
		rest, ok := strings.CutPrefix(e.Name(), prefix(id))
		if n, err := strconv.ParseInt(rest, 10, 64); ok && err == nil && n > 0 {
			out = append(out, n)
		}
	}
	return out, nil
}

func (j *FileJournal) path(id CounterID, n int64) string {
	return filepath.Join(j.dir, prefix(id)+strconv.FormatInt(n, 10))
}

func prefix(id CounterID) string {
	return string(retrytype.Derive("counter", id.Stream, id.Caller, id.Device)) + "-"
}
