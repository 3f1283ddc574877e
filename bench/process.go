package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Fields of /proc/PID/stat, numbered as in proc_pid_stat(5).
const (
	statState       = 3
	statParent      = 4
	statUser        = 14
	statSystem      = 15
	statChildUser   = 16 // of children that have exited
	statChildSystem = 17
	statResident    = 24 // in pages

	clockTick = 10 * time.Millisecond
)

// stat is the status of a Linux process, from statState on. It is empty if the process has exited.
type stat []string

func readStat(pid int) stat {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	_, afterName, _ := strings.Cut(string(text), ") ")
	return strings.Fields(afterName)
}

// field returns a numeric field by its number in proc_pid_stat(5), or 0 if the process has exited.
func (s stat) field(number int) int {
	if len(s) == 0 {
		return 0
	}
	n, _ := strconv.Atoi(s[number-statState])
	return n
}

func residentMB(pid int) int { return readStat(pid).field(statResident) * os.Getpagesize() >> 20 }

// cpuTime returns the CPU time that the processes and their children have used. It depends much less
// on other load on the machine than throughput does.
func cpuTime(pids ...int) time.Duration {
	ticks := 0
	all, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range all {
		pid, _ := strconv.Atoi(filepath.Base(dir))
		if s := readStat(pid); slices.Contains(pids, pid) || slices.Contains(pids, s.field(statParent)) {
			ticks += s.field(statUser) + s.field(statSystem) + s.field(statChildUser) + s.field(statChildSystem)
		}
	}
	return time.Duration(ticks) * clockTick
}

// postmaster returns the PID of PostgreSQL's main process, which must run on this machine.
func (t *trial) postmaster() (pid int, err error) {
	var dir string
	if err := t.pool.QueryRow(t.ctx, "SHOW data_directory").Scan(&dir); err != nil {
		return 0, err
	}
	text, err := os.ReadFile(filepath.Join(dir, "postmaster.pid"))
	if err != nil {
		return 0, fmt.Errorf("measuring CPU time needs a local PostgreSQL server: %w", err)
	}

	_, err = fmt.Sscan(string(text), &pid)
	return pid, err
}
