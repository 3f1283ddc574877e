// Package etcdtest runs clusters of etcd for tests, each member a process that can be killed and frozen.
package etcdtest

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// Cluster is a number of members on this machine.
type Cluster struct {
	Members []*Member
}

// Member is one etcd process.
type Member struct {
	// Address is HOST:PORT for clients.
	Address string
	args    []string
	process *exec.Cmd
	log     io.Writer
}

// Config says how members are joined. The zero value works.
type Config struct {
	// Program is the etcd to run; required.
	Program string
	// Members is how many there are. Defaults to 1.
	Members int
	// Way gives the address under which members reach one that listens on address, such as a proxy's that
	// delays. Defaults to the address itself.
	Way func(address string) string
	// Heartbeat is the pause between a leader's signs of life; elections begin after ten. Use the round trip
	// between the members at least. Defaults to 100 ms.
	Heartbeat time.Duration
}

// Run starts a cluster for one test and waits until it has a leader.
func Run(t testing.TB, c Config) *Cluster {
	t.Helper()
	dir := t.TempDir()
	if c.Way == nil {
		c.Way = func(address string) string { return address }
	}
	beat := max(c.Heartbeat, 100*time.Millisecond).Milliseconds()
	log, err := os.Create(filepath.Join(dir, "etcd.log"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = log.Close() })
	cluster := &Cluster{}
	t.Cleanup(cluster.Stop)
	count := max(c.Members, 1)
	addresses := freeAddresses(t, 2*count)
	var peers []string
	for i := range count {
		peers = append(peers, fmt.Sprintf("m%d=http://%s", i, c.Way(addresses[count+i])))
	}
	for i := range count {
		_, reached, _ := strings.Cut(peers[i], "=")
		client := "http://" + addresses[i]
		cluster.Members = append(cluster.Members, &Member{Address: addresses[i], log: log, args: []string{c.Program,
			"--name", fmt.Sprint("m", i), "--data-dir", filepath.Join(dir, fmt.Sprint("m", i)), "--logger", "zap", "--log-level", "error",
			"--listen-client-urls", client, "--advertise-client-urls", client,
			"--listen-peer-urls", "http://" + addresses[count+i], "--initial-advertise-peer-urls", reached,
			"--initial-cluster", strings.Join(peers, ","), "--initial-cluster-token", dir,
			"--heartbeat-interval", fmt.Sprint(beat), "--election-timeout", fmt.Sprint(10 * beat)}})
	}
	for _, m := range cluster.Members {
		if err := m.Start(); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := cluster.Leader(ctx); err != nil {
		said, _ := os.ReadFile(log.Name())
		t.Fatalf("etcd did not start: %v: %s", err, said)
	}
	return cluster
}

// URL names all members, the given one first.
func (c *Cluster) URL(first int) string {
	var all []string
	for i := range c.Members {
		all = append(all, c.Members[(first+i)%len(c.Members)].Address)
	}
	return "etcd://" + strings.Join(all, ",")
}

// Leader waits until the members that run have one, and returns it.
func (c *Cluster) Leader(ctx context.Context) (*Member, error) {
	for {
		for _, m := range c.Members {
			if m.leads(ctx) {
				return m, nil
			}
		}
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-time.After(50 * time.Millisecond):
		}
	}
}

func (m *Member) leads(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{m.Address}, Logger: zap.NewNop()})
	if err != nil {
		return false
	}
	defer func() { _ = client.Close() }()
	status, err := client.Status(ctx, m.Address)
	return err == nil && status.Leader != 0 && status.Leader == status.Header.MemberId
}

// Stop ends all members, frozen ones too.
func (c *Cluster) Stop() {
	for _, m := range c.Members {
		m.Kill()
	}
}

// Start starts a member on the data that it has.
func (m *Member) Start() error {
	m.process = exec.Command(m.args[0], m.args[1:]...)
	m.process.Stdout, m.process.Stderr = m.log, m.log
	return m.process.Start()
}

// Kill ends a member without warning.
func (m *Member) Kill() {
	if m.process != nil && m.process.Process != nil {
		_ = m.process.Process.Kill()
		_ = m.process.Wait()
		m.process = nil
	}
}

// Freeze stops a member in the middle of what it does, until Thaw.
func (m *Member) Freeze() error { return m.process.Process.Signal(syscall.SIGSTOP) }

// Thaw lets a frozen member go on.
func (m *Member) Thaw() error { return m.process.Process.Signal(syscall.SIGCONT) }

// freeAddresses are on this machine; nobody listened there a moment ago.
func freeAddresses(t testing.TB, n int) (all []string) {
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = l.Close() }()
		all = append(all, l.Addr().String())
	}
	return all
}
