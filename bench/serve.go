package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"
)

// serveLoad measures the payment service by running "retryproof bench e2e". The service uses its
// embedded NATS server, so that the CPU time includes the broker. If -latency is set, it uses an
// external NATS server instead, behind a proxy that adds that latency.
func serveLoad(merchants, pushLatency string) workload {
	return func(t *trial) ([]float64, error) {
		cmd := exec.CommandContext(t.ctx, t.binary, "bench", "e2e", "--format", "json", "--store", t.postgres,
			"--merchants", merchants, "--push-latency", pushLatency, "--duration", (2 * t.duration).String())
		if t.latency > 0 {
			cmd.Args = append(cmd.Args, "--queue", t.nats)
		}
		cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) } // lets the command stop its child process
		cmd.Stderr = os.Stderr

		output, err := cmd.Output()
		if err != nil {
			return nil, err
		}
		var result struct {
			PerSecond float64 `json:"per_second"`
			CPURatio  float64 `json:"cpu_ratio"`
		}
		err = json.Unmarshal(output, &result)
		return []float64{result.PerSecond, result.CPURatio}, err
	}
}

// serveIdle measures the database round trips per second and the CPU usage of "retryproof-payments serve",
// with its embedded broker and provider emulators, while it receives no traffic.
func serveIdle(t *trial) ([]float64, error) {
	proxy, err := t.interpose(&t.postgres, 0)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", t.name)
	if err != nil {
		return nil, err
	}
	t.cleanup(func() { _ = os.RemoveAll(dir) })

	cmd := exec.CommandContext(t.ctx, t.binary, "serve",
		"--listen", "127.0.0.1:0", "--data", dir, "--store", t.postgres, "--log-level", "error")
	cmd.Env, cmd.Stderr = []string{}, os.Stderr
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	t.cleanup(func() { _ = cmd.Wait() })
	if _, err := bufio.NewReader(stdout).ReadString('\n'); err != nil {
		return nil, fmt.Errorf("retryproof-payments serve did not start: %w", err)
	}

	// The first pause lets the start-up work finish.
	var requests, cpu [2]float64
	window := 3 * t.duration
	for i, pause := range []time.Duration{t.duration, window} {
		if err := t.sleep(pause); err != nil {
			return nil, err
		}
		requests[i] = float64(proxy.requests.Load())
		if cpu[i], err = cpuSeconds(cmd.Process.Pid); err != nil {
			return nil, err
		}
	}
	return []float64{(requests[1] - requests[0]) / window.Seconds(), 100 * (cpu[1] - cpu[0]) / window.Seconds()}, nil
}

// cpuSeconds returns the user and system time of a Linux process.
func cpuSeconds(pid int) (float64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}

	_, afterName, _ := strings.Cut(string(text), ") ")
	var user, system float64 // in ticks of 10 ms
	_, err = fmt.Sscan(strings.Join(strings.Fields(afterName)[11:13], " "), &user, &system)
	return (user + system) / 100, err
}
