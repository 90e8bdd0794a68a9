//go:build image

// Package image tests the container image as a new user would run it. `make image-test` builds the image first.
package image

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

const password = "it's a \\secret of more than 24 characters"

// prefix starts the name of every container, volume and network that these tests create.
const prefix = "pgha-image-"

// TestMain waits for any concurrent run to finish and removes the leftovers of an interrupted one.
func TestMain(m *testing.M) {
	lock, err := os.OpenFile(filepath.Join(os.TempDir(), prefix+"test.lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err == nil {
		err = syscall.Flock(int(lock.Fd()), syscall.LOCK_EX)
	}
	for _, kind := range [][]string{{"ps", "--all", "rm --volumes --time 0"}, {"volume", "ls", "volume rm"}, {"network", "ls", "network rm"}} {
		var left string
		if err == nil {
			left, err = try(context.Background(), "podman", kind[0], kind[1], "--quiet", "--filter", "name=^"+prefix)
		}
		if err == nil && left != "" {
			_, err = try(context.Background(), slices.Concat([]string{"podman"}, strings.Fields(kind[2]), []string{"--force"}, strings.Fields(left))...)
		}
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// timeout is generous enough for a loaded machine. Tests that measure a duration have separate limits.
const timeout = 3 * time.Minute

// try runs a command and returns its standard output.
func try(ctx context.Context, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	var out, errOut bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errOut
	if err := cmd.Run(); err != nil {
		return out.String(), fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, errOut.String())
	}
	return strings.TrimSpace(out.String()), nil
}

func podman(t *testing.T, args ...string) string {
	t.Helper()
	out, err := try(t.Context(), append([]string{"podman"}, args...)...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// removeOnCleanup runs a podman removal command at the end of the test and only logs its errors.
func removeOnCleanup(t *testing.T, args ...string) {
	t.Helper()
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if out, err := try(ctx, append([]string{"podman"}, args...)...); err != nil {
			t.Logf("%s %v", out, err)
		}
	})
}

// network creates a network with name resolution.
func network(t *testing.T) string {
	t.Helper()
	name := resourceName(t)
	podman(t, "network", "create", name)
	removeOnCleanup(t, "network", "rm", "--force", name)
	return name
}

func volume(t *testing.T) string {
	t.Helper()
	name := resourceName(t)
	podman(t, "volume", "create", name)
	removeOnCleanup(t, "volume", "rm", "--force", name)
	return name
}

func resourceName(t *testing.T) string {
	return prefix + strings.ToLower(strings.NewReplacer("/", "-", "_", "-").Replace(t.Name()))
}

// start runs a container with the given host name, and removes it at the end of the test.
func start(t *testing.T, host string, args ...string) string {
	t.Helper()
	name := resourceName(t) + "-" + host
	podman(t, append([]string{"run", "--detach", "--name", name, "--hostname", host}, args...)...)
	removeOnCleanup(t, "rm", "--force", "--volumes", "--time", "0", name)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log of %s:\n%s", host, tail(logs(context.Background(), name), 40))
		}
	})
	return name
}

func logs(ctx context.Context, name string) string {
	out, _ := exec.CommandContext(ctx, "podman", "logs", name).CombinedOutput()
	return string(out)
}

func tail(text string, lines int) string {
	all := strings.Split(text, "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}

// until waits for a condition, which also returns its current state for the failure message.
func until(t *testing.T, description string, condition func() (bool, string)) {
	t.Helper()
	deadline := time.Now().Add(timeout)
	for {
		ok, state := condition()
		if ok {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s; last state: %s", description, state)
		}
		select {
		case <-t.Context().Done():
			t.Fatal(t.Context().Err())
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// sql runs a query on a container's server through its Unix socket.
func sql(t *testing.T, name, query string) (string, error) {
	t.Helper()
	return try(t.Context(), "podman", "exec", name, "psql", "-XAtqc", query)
}

func write(t *testing.T, from, hosts, query string) (string, error) {
	t.Helper()
	return try(t.Context(), "podman", "exec", from, "psql", "-XAtqc", query,
		"host="+hosts+" user=postgres dbname=postgres connect_timeout=2 target_session_attrs=read-write")
}

func waitForWrites(t *testing.T, name string) {
	t.Helper()
	until(t, name+" accepts writes", func() (bool, string) {
		out, err := sql(t, name, "SELECT pg_is_in_recovery()")
		return err == nil && out == "f", fmt.Sprint(out, err)
	})
}

// member is an entry in the output of `pghactl list`.
type member struct{ Name, Role, State string }

func list(t *testing.T, name string) ([]member, string) {
	t.Helper()
	out, err := try(t.Context(), "podman", "exec", name, "pghactl", "list", "-o", "json")
	if err != nil {
		return nil, err.Error()
	}
	var response struct{ Clusters []struct{ Members []member } }
	if err := json.Unmarshal([]byte(out), &response); err != nil || len(response.Clusters) != 1 {
		return nil, fmt.Sprint(err, out)
	}
	return response.Clusters[0].Members, fmt.Sprint(response.Clusters[0].Members)
}

// waitForVoters waits until two standbys take part in quorum commit. Before that, a failover may be impossible.
func waitForVoters(t *testing.T, name string) {
	t.Helper()
	until(t, "there are two quorum standbys", func() (bool, string) {
		members, state := list(t, name)
		voters := 0
		for _, m := range members {
			if m.Role == "quorum_standby" {
				voters++
			}
		}
		return voters == 2, state
	})
}

// waitForCluster waits for a leader and the given number of streaming replicas, and returns the leader's name.
func waitForCluster(t *testing.T, name string, replicas int) (leader string) {
	t.Helper()
	until(t, fmt.Sprintf("there are a leader and %d replicas", replicas), func() (bool, string) {
		members, state := list(t, name)
		streaming := 0
		leader = ""
		for _, m := range members {
			if m.Role == "leader" && m.State == "running" {
				leader = m.Name
			}
			if m.State == "streaming" {
				streaming++
			}
		}
		return leader != "" && streaming == replicas, state
	})
	return leader
}
