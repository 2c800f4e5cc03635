// Package waybilltest gives a test a real Waybill server.
package waybilltest

import (
	"cmp"
	"context"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"waybill.dev/waybill"
	"waybill.dev/waybill/internal/testserver"
)

const (
	startTime = time.Minute
	// Enough for a test whose jobs wait for each other.
	concurrency = 16
	// Segments that are small but take the largest job, on a disk that may be nearly full.
	brokerConfig = "mappedFileSizeCommitLog: 16777216\ndiskMaxUsedSpaceRatio: 100\n"
	// Runs the server until standard input closes, as it does when the test's process is killed.
	supervisor = `trap '' INT; "$@" & exec >&- 2>&-; read -r _; kill -KILL $!; wait; rm -rf "$0"`
)

// Start starts a server with an empty store, and returns its address. Until the test ends, every
// client of this process and the variable WAYBILL_ENDPOINT point at that server, and a worker runs
// the jobs of these queues. Jobs that still run then get [waybill.StopShutdown].
//
// The program is WAYBILL_SERVER_BINARY, or else waybill on the PATH. The test must not be parallel.
func Start(t testing.TB, queues ...*waybill.Queue) (endpoint string) {
	t.Helper()
	endpoint = launch(t)
	t.Setenv("WAYBILL_ENDPOINT", endpoint)
	earlier := testserver.Endpoint.Swap(&endpoint)
	t.Cleanup(func() { testserver.Endpoint.Store(earlier) })

	ctx, stop := context.WithCancel(context.Background())
	options := &waybill.WorkOptions{Concurrency: concurrency, DrainTimeout: time.Nanosecond}
	done := make(chan struct{}, len(queues))
	// The queues may have different clients, so each gets a worker.
	for _, queue := range queues {
		go func() {
			if err := waybill.Work(ctx, options, queue); err != nil {
				t.Errorf("waybilltest: the worker has failed: %v", err)
			}
			done <- struct{}{}
		}()
	}
	t.Cleanup(func() {
		stop()
		for range queues {
			<-done
		}
	})
	return endpoint
}

func launch(t testing.TB) string {
	t.Helper()
	folder := t.TempDir()
	config := filepath.Join(folder, "broker.yaml")
	if err := os.WriteFile(config, []byte(brokerConfig), 0o600); err != nil {
		t.Fatal(err)
	}
	program := cmp.Or(os.Getenv("WAYBILL_SERVER_BINARY"), "waybill")
	server := exec.Command("/bin/sh", "-c", supervisor, folder, program, "standalone",
		"--output", "json", "--no-console", "--flush", "async",
		"--data-dir", filepath.Join(folder, "data"), "--broker-config", config,
		"--listen", "127.0.0.1:0", "--broker-listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0")
	// The server gets none of the user's variables.
	server.Env = []string{"PATH=" + os.Getenv("PATH")}
	var log strings.Builder
	server.Stderr = &log
	input, err := server.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	output, err := server.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	end := func() {
		input.Close()
		server.Wait()
	}
	defer time.AfterFunc(startTime, func() { input.Close() }).Stop()
	var banner struct{ Endpoint string }
	if err := json.NewDecoder(output).Decode(&banner); err != nil {
		end()
		const advice = "put waybill on the PATH, or set WAYBILL_SERVER_BINARY"
		t.Fatalf("waybilltest: the server has not started; %s\n%s", advice, &log)
	}
	t.Cleanup(end)
	return banner.Endpoint
}
