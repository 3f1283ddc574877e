// Package etcdtest runs etcd clusters for tests. Each member is a process that can be killed or paused.
package etcdtest

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/testing/testservice"
)

// Cluster is a set of etcd processes (members) that listen on the loopback interface.
type Cluster struct {
	Members []*Member
}

// Member is one etcd process.
type Member struct {
	// Address is the HOST:PORT at which clients connect to this etcd member.
	Address string
	// TLSAddress is the HOST:PORT at which clients connect with mutual TLS. It is empty unless
	// Config.CertFile is set.
	TLSAddress string
	args       []string
	process    *exec.Cmd
	log        io.Writer
}

// Config configures the etcd cluster that [Run] starts.
type Config struct {
	// Program is the path of the etcd binary. Required.
	Program string
	// Members is the cluster size. Defaults to 1.
	Members int
	// PeerAddress maps a member's listen address to the address that its peers dial, for example
	// that of a proxy. Defaults to the listen address.
	PeerAddress func(address string) string
	// CertFile and KeyFile are the paths of a self-signed certificate and its private key. The etcd
	// members use it for mutual TLS: they present it and also require it from clients.
	CertFile, KeyFile string
}

// Run starts an etcd cluster for one test and waits until it has a leader.
func Run(t testing.TB, c Config) *Cluster {
	t.Helper()
	dir := t.TempDir()
	if c.PeerAddress == nil {
		c.PeerAddress = func(address string) string { return address }
	}
	log, err := os.Create(filepath.Join(dir, "etcd.log"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = log.Close() })
	cluster := &Cluster{}
	t.Cleanup(cluster.Stop)
	count := max(c.Members, 1)
	// The members' client addresses come first, then their peer addresses, then those for TLS.
	addresses := make([]string, 3*count)
	for i := range addresses {
		addresses[i] = fmt.Sprint("127.0.0.1:", testservice.FreePort(t))
	}
	var peers []string
	for i := range count {
		peers = append(peers, fmt.Sprintf("m%d=http://%s", i, c.PeerAddress(addresses[count+i])))
	}
	for i := range count {
		_, reached, _ := strings.Cut(peers[i], "=")
		client := "http://" + addresses[i]
		cluster.Members = append(cluster.Members, &Member{Address: addresses[i], log: log, args: []string{c.Program,
			"--name", fmt.Sprint("m", i), "--data-dir", filepath.Join(dir, fmt.Sprint("m", i)), "--logger", "zap", "--log-level", "error",
			"--listen-client-urls", client, "--advertise-client-urls", client,
			"--listen-peer-urls", "http://" + addresses[count+i], "--initial-advertise-peer-urls", reached,
			"--initial-cluster", strings.Join(peers, ","), "--initial-cluster-token", dir}})
		if c.CertFile != "" {
			cluster.Members[i].listenTLS(addresses[2*count+i], c)
		}
	}
	for _, m := range cluster.Members {
		if err := m.Start(); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := cluster.Leader(ctx); err != nil {
		output, _ := os.ReadFile(log.Name())
		t.Fatalf("etcd did not start: %v: %s", err, output)
	}
	return cluster
}

// listenTLS changes the member's arguments so that it also accepts clients with mutual TLS at address.
func (m *Member) listenTLS(address string, c Config) {
	m.TLSAddress = address
	m.args[slices.Index(m.args, "--listen-client-urls")+1] += ",https://" + address
	m.args = append(m.args, "--cert-file", c.CertFile, "--key-file", c.KeyFile,
		"--client-cert-auth", "--trusted-ca-file", c.CertFile)
}

// URL returns an etcd:// URL that lists the addresses of all members, starting with
// c.Members[first].
func (c *Cluster) URL(first int) string {
	var all []string
	for i := range c.Members {
		all = append(all, c.Members[(first+i)%len(c.Members)].Address)
	}
	return "etcd://" + strings.Join(all, ",")
}

// Leader waits for a leader to be elected and returns it.
func (c *Cluster) Leader(ctx context.Context) (*Member, error) {
	for {
		for _, m := range c.Members {
			if m.isLeader(ctx) {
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

func (m *Member) isLeader(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()

	url := "http://" + m.Address + "/v3/maintenance/status"
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader("{}"))
	if err != nil {
		return false
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return false
	}
	defer func() { _ = resp.Body.Close() }()

	var status struct {
		Leader string `json:"leader"`
		Header struct {
			MemberID string `json:"member_id"`
		} `json:"header"`
	}
	err = json.NewDecoder(resp.Body).Decode(&status)
	return err == nil && status.Leader != "" && status.Leader == status.Header.MemberID
}

// Stop kills all members, including paused ones.
func (c *Cluster) Stop() {
	for _, m := range c.Members {
		m.Kill()
	}
}

// Start starts the member with its existing data directory.
func (m *Member) Start() error {
	m.process = exec.Command(m.args[0], m.args[1:]...)
	m.process.Stdout, m.process.Stderr = m.log, m.log
	return m.process.Start()
}

// Kill sends SIGKILL and waits for the process to exit.
func (m *Member) Kill() {
	if m.process != nil && m.process.Process != nil {
		_ = m.process.Process.Kill()
		_ = m.process.Wait()
		m.process = nil
	}
}
