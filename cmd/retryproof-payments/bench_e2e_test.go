package main

import (
	"encoding/json"
	"os"
	"os/exec"
	"testing"
)

func TestBench_E2ENotifiesEveryPayment(t *testing.T) {
	t.Parallel()
	cmd := exec.CommandContext(t.Context(), os.Args[0], "bench", "e2e", "--format", "json",
		"--clients", "4", "--rate", "100", "--duration", "200ms", "--merchants", "1", "--push-latency", "50ms")
	cmd.Env = append(os.Environ(), asCommand+"=1")
	cmd.Stderr = t.Output()

	output, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	var result struct{ Done int }
	if err := json.Unmarshal(output, &result); err != nil || result.Done != 20 {
		t.Errorf("got %s, %v, want 20 payments", output, err)
	}
}
