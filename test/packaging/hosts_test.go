//go:build image

// Package packaging tests the .deb package and the quick start on containers that run systemd. Run it with
// "make package-test", which builds the packages and the image first.
package packaging

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

const (
	network = "pgha-package-test"
	subnet  = "198.51.100."
	timeout = 4 * time.Minute // generous, for a loaded machine; nothing here measures time
)

// host is a container that stands for one machine.
type host struct {
	t             *testing.T
	name, address string
}

func podman(ctx context.Context, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, "podman", args...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("podman %s: %w\n%s", strings.Join(args, " "), err, out)
	}
	return strings.TrimSpace(string(out)), err
}

func mustPodman(t *testing.T, args ...string) {
	t.Helper()
	if _, err := podman(t.Context(), args...); err != nil {
		t.Fatal(err)
	}
}

// startHosts boots db1, db2 and db3 on a network without a route to the outside.
func startHosts(t *testing.T) []*host {
	t.Helper()
	var hosts []*host
	for i := 1; i <= 3; i++ {
		hosts = append(hosts, &host{t, fmt.Sprint("db", i), fmt.Sprint(subnet, 10+i)})
	}
	remove := func() {
		for _, h := range hosts {
			_, _ = podman(context.Background(), "rm", "--force", "--time", "0", h.container())
		}
		_, _ = podman(context.Background(), "network", "rm", "--force", network)
	}
	remove() // the remains of an interrupted run
	t.Cleanup(func() {
		for _, h := range hosts {
			if t.Failed() {
				log, _ := podman(context.Background(), "exec", h.container(), "journalctl", "-n", "60", "-u", "pgha-*")
				t.Logf("journal of %s:\n%s", h.name, log)
			}
		}
		remove()
	})
	mustPodman(t, "network", "create", "--internal", "--disable-dns", "--subnet", subnet+"0/24", network)
	for _, h := range hosts {
		// SYS_ADMIN is for the sandboxing in the units, NET_ADMIN for the network fence.
		mustPodman(t, "run", "--detach", "--name", h.container(), "--hostname", h.name, "--network", network, "--ip", h.address,
			"--systemd=always", "--cap-add", "SYS_ADMIN,NET_ADMIN", "--security-opt", "apparmor=unconfined", "pgha-test-host")
	}
	for _, h := range hosts {
		h.waitForBoot()
	}
	return hosts
}

func (h *host) container() string { return network + "-" + h.name }

func (h *host) waitForBoot() {
	h.t.Helper()
	h.waitFor("systemctl is-active multi-user.target", "active")
}

// try runs a shell command as root and returns its standard output and error.
func (h *host) try(command string) (string, error) {
	return podman(h.t.Context(), "exec", h.container(), "bash", "-c", command)
}

// run is like try but ends the test if the command fails.
func (h *host) run(command string) string {
	h.t.Helper()
	out, err := h.try(command)
	if err != nil {
		h.t.Fatal(err)
	}
	return out
}

// show is like run and also logs the output, from which the documents quote.
func (h *host) show(command string) string {
	h.t.Helper()
	out := h.run(command)
	h.t.Logf("%s# %s\n%s", h.name, command, out)
	return out
}

// expect reports an error unless the command prints want.
func (h *host) expect(command, want string) {
	h.t.Helper()
	if got, _ := h.try(command); got != want {
		h.t.Errorf("%s: %s printed %q, want %q", h.name, command, got, want)
	}
}

// expectFailure reports an error unless the command fails with a message that contains want.
func (h *host) expectFailure(command, want string) {
	h.t.Helper()
	out, err := h.try(command)
	h.t.Logf("%s# %s\n%s", h.name, command, out)
	if err == nil || !strings.Contains(out, want) {
		h.t.Fatalf("the command did not fail with %q", want)
	}
}

// waitFor repeats a command until it prints want.
func (h *host) waitFor(command, want string) {
	h.t.Helper()
	for deadline := time.Now().Add(timeout); ; time.Sleep(time.Second) {
		got, _ := h.try(command)
		if got == want {
			return
		}
		if time.Now().After(deadline) {
			h.t.Fatalf("%s: timed out: %s printed %q, want %q", h.name, command, got, want)
		}
	}
}

// upload copies the package in dir to the host, in place of any earlier one.
func (h *host) upload(dir string) {
	h.t.Helper()
	files, _ := filepath.Glob(filepath.Join(dir, "pgha_*.deb"))
	if len(files) != 1 {
		h.t.Fatalf("found %d packages in %s, want 1: run make package-test", len(files), dir)
	}
	h.run("rm -f pgha_*.deb")
	mustPodman(h.t, "cp", files[0], h.container()+":/root/")
}

// sql returns a command that runs a query on the local server.
func sql(query string) string {
	return fmt.Sprintf("cd / && runuser -u postgres -- psql -XAtq -c %q", query)
}

// documented returns the command after checking that the quick start contains it.
func documented(t *testing.T, command string) string {
	t.Helper()
	text, err := os.ReadFile("../../docs/getting-started/hosts.md")
	if err != nil || !strings.Contains(string(text), "\n"+command+"\n") {
		t.Errorf("the quick start does not contain the command %q (read error: %v)", command, err)
	}
	return command
}
