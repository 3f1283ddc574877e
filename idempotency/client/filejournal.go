package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/durable"
	"github.com/retryproof/retryproof/retrytype"
)

// fileJournal is a [Journal] that stores one JSON file per intent (logical request), named after a
// digest of the intent's name.
//
// Each change holds an OS file lock, which is released if the process dies. It writes and syncs a
// temporary file, renames it and syncs the directory, so a crash leaves the old or the new entry.
type fileJournal struct {
	dir string

	// mu has one mutex for each of the journal's lock files. A goroutine acquires the mutex first,
	// so that only one at a time polls for the file's lock.
	mu [lockFiles]sync.Mutex
}

// OpenFileJournal returns a crash-safe Journal in dir, which it creates if necessary. Several
// processes may share the directory. A corrupt file is an error and never causes a request to be
// sent with a new idempotency key.
//
// The files contain idempotency keys, so the directory is created with mode 0700 and the files with
// 0600. It must be on a local file system with working locks and fsync. Exclude it from
// temporary-file cleaners, to which the lock files look unused. A process that is suspended while
// it holds a lock blocks other callers until their contexts end.
func OpenFileJournal(dir string) (Journal, error) {
	j := &fileJournal{dir: dir}
	if info, err := os.Stat(dir); err == nil && info.IsDir() {
		return j, journalError(durable.SyncDir(dir))
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, journalError(err)
	}

	// Sync the parent so that the new directory survives a power failure.
	return j, journalError(durable.SyncDir(filepath.Dir(filepath.Clean(dir))))
}

// journalError prefixes err with "client: journal: ". It returns nil if err is nil.
func journalError(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("client: journal: %w", err)
}

// Update implements [Journal]: under a file lock, it reads the file of the named request (intent),
// applies change to its entry, and durably replaces or deletes the file.
func (j *fileJournal) Update(ctx context.Context, intent string, change func(Entry) Entry) error {
	return journalError(j.locked(ctx, fileName(intent), func() error {
		stored, err := readEntry(j.path(intent))
		if err != nil {
			return err
		}

		switch e := change(stored); e {
		case stored:
			return durable.SyncDir(j.dir) // the previous writer may have crashed before syncing
		case Entry{}:
			return j.remove(j.path(intent))
		default:
			return j.write(e)
		}
	}))
}

// Pending implements [Journal]: it reads every file and returns the entries that have no final
// response. If some files are unreadable, it also returns an error that names them, because their
// requests may be pending too.
func (j *fileJournal) Pending(ctx context.Context) ([]Entry, error) {
	found, err := j.all(ctx)
	return pending(found), journalError(err)
}

// Prune implements [Journal]: it deletes the files of finished requests that were last updated
// before the given time, and temporary files left by crashes.
func (j *fileJournal) Prune(ctx context.Context, before time.Time) (int, error) {
	found, err := j.all(ctx) // unreadable files are reported at the end, and do not stop the others
	n := 0
	for _, e := range found {
		if !prunable(e, before) {
			continue
		}
		lockedErr := j.locked(ctx, fileName(e.Intent), func() error {
			current, err := readEntry(j.path(e.Intent))
			deleted := current.attempt == 0
			if err != nil || deleted || !prunable(current, before) { // changed since the scan
				return err
			}
			n++
			return j.remove(j.path(e.Intent))
		})
		if lockedErr != nil {
			return n, journalError(errors.Join(err, lockedErr))
		}
	}
	return n, journalError(errors.Join(err, j.removeTemps(ctx, before)))
}

// removeTemps deletes the temporary files that crashes have left and that were last modified before
// the given time. It takes each file's lock, so it never deletes one that is being written.
func (j *fileJournal) removeTemps(ctx context.Context, before time.Time) error {
	names, err := filepath.Glob(filepath.Join(j.dir, "*"+tempSuffix))
	for i := 0; i < len(names) && err == nil; i++ {
		err = j.locked(ctx, strings.TrimSuffix(filepath.Base(names[i]), tempSuffix), func() error {
			if info, err := os.Stat(names[i]); err == nil && info.ModTime().Before(before) {
				return j.remove(names[i])
			}
			return nil // recent, or already removed
		})
	}
	return err
}

const (
	entrySuffix = ".json"
	tempSuffix  = ".tmp"
	lockSuffix  = ".lock"
	// lockFiles limits the number of lock files over which journal entries are spread, and so the
	// number of concurrent writes.
	lockFiles = 32
)

// fileName returns the name, without a suffix, of the file that holds a request's journal entry.
// intent is the application's name for the request.
func fileName(intent string) string { return string(retrytype.Derive("intent", intent)) }

func (j *fileJournal) path(intent string) string {
	return filepath.Join(j.dir, fileName(intent)+entrySuffix)
}

// locked runs work with exclusive access, across processes, to one journal entry's file and its
// temporary file. name is their name without a suffix.
func (j *fileJournal) locked(ctx context.Context, name string, work func() error) error {
	// Entries share a few lock files. The name ends in a hash, so its last byte picks one evenly.
	n := 0
	if name != "" {
		n = int(name[len(name)-1]) % lockFiles
	}
	if err := waitFor(ctx, func() (bool, error) { return j.mu[n].TryLock(), nil }); err != nil {
		return err
	}
	defer j.mu[n].Unlock()

	f, err := os.OpenFile(filepath.Join(j.dir, strconv.Itoa(n)+lockSuffix), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return fmt.Errorf("open lock file: %w", err)
	}
	defer func() { _ = f.Close() }() // releases the lock

	if err := waitFor(ctx, func() (bool, error) { return tryLock(f) }); err != nil {
		return fmt.Errorf("acquire file lock: %w", err)
	}
	return work()
}

// waitFor polls try with backoff until it succeeds or ctx ends. OS file locks have no timed wait.
func waitFor(ctx context.Context, try func() (bool, error)) error {
	for pause := time.Millisecond; ; pause = min(2*pause, 16*time.Millisecond) {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if got, err := try(); got || err != nil {
			return err
		}
		if err := clock.System().Sleep(ctx, pause); err != nil {
			return err
		}
	}
}

// all reads every entry in the journal's directory. It returns the readable entries along with the
// errors for the others.
func (j *fileJournal) all(ctx context.Context) ([]Entry, error) {
	files, err := os.ReadDir(j.dir)
	if err != nil {
		return nil, err
	}

	var out []Entry
	var errs []error
	for _, f := range files {
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		if !strings.HasSuffix(f.Name(), entrySuffix) {
			continue
		}
		if e, err := readEntry(filepath.Join(j.dir, f.Name())); err != nil {
			errs = append(errs, err)
		} else if e.attempt > 0 { // zero if the file was deleted during the scan
			out = append(out, e)
		}
	}
	return out, errors.Join(errs...)
}

// readEntry returns the entry in a file, or the zero Entry if the file does not exist. Errors never
// quote the content, which may include an idempotency key.
func readEntry(path string) (Entry, error) {
	text, err := os.ReadFile(path) //nolint:gosec // the name is a digest inside the journal directory
	if errors.Is(err, fs.ErrNotExist) {
		return Entry{}, nil
	}
	if err != nil {
		return Entry{}, err
	}

	var e Entry
	switch {
	case e.UnmarshalBinary(text) != nil:
		return Entry{}, fmt.Errorf("journal file %s is corrupt; before deleting it, "+
			"check whether the request that it records took effect", path)
	case fileName(e.Intent)+entrySuffix != filepath.Base(path):
		return Entry{}, fmt.Errorf("the name of journal file %s does not match the request that it records; "+
			"check whether the file was renamed", path)
	}
	return e, nil
}

// write durably replaces the file of a journal entry by renaming a temporary file. The caller holds
// the entry's lock, so the temporary file can have a fixed name, and one left by a crash is
// overwritten.
func (j *fileJournal) write(e Entry) error {
	temp := filepath.Join(j.dir, fileName(e.Intent)+tempSuffix)
	f, err := os.OpenFile(temp, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600) //nolint:gosec // see readEntry
	if err != nil {
		return err
	}
	err = errors.Join(json.NewEncoder(f).Encode(e.fields()), f.Sync(), f.Close())
	if err == nil {
		err = os.Rename(temp, j.path(e.Intent))
	}
	if err != nil {
		_ = os.Remove(temp)
		return err
	}
	return durable.SyncDir(j.dir)
}

func (j *fileJournal) remove(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return durable.SyncDir(j.dir)
}
