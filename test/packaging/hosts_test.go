//go:build image

// Package packaging tests the .deb package and the quick start on containers that run systemd. Run it with
// "make package-test", which builds the packages and the image first.
package packaging

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

const (
	namePrefix = "pgha-package-test-"
	timeout    = 4 * time.Minute // generous, for a loaded machine
	// sharedDir is the same directory on all hosts of a network, like an NFS mount.
	sharedDir = "/mnt/backups"
)

// network is a subnet without a route to the outside. Its name and addresses are unique, so tests can run concurrently.
type network struct {
	t                    *testing.T
	name, subnet, shared string
	hosts                []*host
	// ownDisks gives each host a file system for /var/lib/pgha that a test can fill.
	ownDisks bool
}

// host is a container that stands for one machine.
type host struct {
	t             *testing.T
	network       *network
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

// removeAbandoned removes the networks and containers of test processes that were killed.
func removeAbandoned(t *testing.T) {
	names, _ := podman(t.Context(), "network", "ls", "--format", "{{.Name}}")
	for name := range strings.FieldsSeq(names) {
		var pid int
		if _, err := fmt.Sscanf(name, namePrefix+"%d-", &pid); err == nil && errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) {
			_, _ = podman(t.Context(), "network", "rm", "--force", "--time", "0", name)
		}
	}
}

func newNetwork(t *testing.T) *network {
	t.Helper()
	removeAbandoned(t)
	n := &network{t: t, shared: t.TempDir()}
	for i := 0; ; i++ { // podman refuses a subnet that is in use; RFC 2544 reserves these for tests
		n.name, n.subnet = fmt.Sprintf("%s%d-%d", namePrefix, os.Getpid(), i), fmt.Sprintf("198.19.%d.", (os.Getpid()+i)%256)
		_, err := podman(t.Context(), "network", "create", "--internal", "--disable-dns", "--subnet", n.subnet+"0/24", n.name)
		if err == nil {
			break
		} else if i == 20 {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() {
		for _, h := range n.hosts {
			if t.Failed() {
				log, _ := podman(context.Background(), "exec", h.container(), "sh", "-c",
					"journalctl -n 200 -o short-precise -u 'pgha-*' -u 'patroni@*' -u consumer; "+
						"grep -hi 'logical decoding\\|streaming transactions' /var/log/postgresql/*.log | tail -n 40; pghactl list")
				t.Logf("journal of %s:\n%s", h.name, log)
			}
		}
		_, _ = podman(context.Background(), "network", "rm", "--force", "--time", "0", n.name) // and its containers
	})
	return n
}

// address returns the address with the given last byte. Hosts have 11 and the following ones.
func (n *network) address(last int) string { return fmt.Sprint(n.subnet, last) }

// add boots an empty host.
func (n *network) add(name string) *host {
	n.t.Helper()
	return n.boot(name, "pgha-test-host")
}

// addInstalled boots a host that has pgha and the other packages of the quick start.
func (n *network) addInstalled(name string) *host {
	n.t.Helper()
	h := n.boot(name, "pgha-test-host:installed")
	h.upload(oldPackage)
	h.run("dpkg --install pgha_*.deb")
	return h
}

func (n *network) boot(name, image string) *host {
	n.t.Helper()
	h := &host{n.t, n, name, n.address(11 + len(n.hosts))}
	n.hosts = append(n.hosts, h)
	// SYS_ADMIN is for the sandboxing in the units, NET_ADMIN for the network fence, NET_RAW for keepalived. Like a
	// machine, the host keeps its hardware address when it is restarted.
	args := []string{
		"run", "--detach", "--name", h.container(), "--hostname", h.name, "--network", n.name, "--ip", h.address,
		"--mac-address", fmt.Sprintf("02:00:00:00:00:%02x", len(n.hosts)), "--volume", n.shared + ":" + sharedDir,
		"--systemd=always", "--cap-add", "SYS_ADMIN,NET_ADMIN,NET_RAW", "--security-opt", "apparmor=unconfined",
	}
	if n.ownDisks {
		args = append(args, "--volume", n.newDisk()+":/var/lib/pgha")
	}
	mustPodman(n.t, append(args, image)...)
	h.waitForBoot()
	h.run(documented(n.t, "chown postgres: "+sharedDir))
	return h
}

// newDisk mounts an empty file system from a sparse file, and returns its directory.
func (n *network) newDisk() string {
	n.t.Helper()
	dir := n.t.TempDir()
	const script = `mkfs.ext4 -q -m 0 "$0.img" 20G && mount -o loop,noinit_itable "$0.img" "$0"`
	if out, err := exec.CommandContext(n.t.Context(), "sh", "-c", script, dir).CombinedOutput(); err != nil {
		n.t.Fatalf("could not create a disk: %v\n%s", err, out)
	}
	n.t.Cleanup(func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) })
	return dir
}

// startHosts boots db1, db2 and db3 on a new network.
func startHosts(t *testing.T) []*host {
	t.Helper()
	n := newNetwork(t)
	return []*host{n.add("db1"), n.add("db2"), n.add("db3")}
}

func (h *host) container() string { return h.network.name + "-" + h.name }

// vanish cuts the host's power. Its link goes down first, because killed processes would close their connections.
func (h *host) vanish() {
	h.t.Helper()
	h.run("ip link set eth0 down")
	mustPodman(h.t, "kill", h.container())
}

// shutDown stops the host in an orderly way.
func (h *host) shutDown() {
	h.t.Helper()
	start := time.Now()
	_, _ = h.try("systemctl --no-block poweroff") // the shutdown can end this command
	mustPodman(h.t, "wait", h.container())
	h.t.Logf("%s shut down in %.0f s", h.name, time.Since(start).Seconds())
}

// powerOn boots a host that has vanished or shut down.
func (h *host) powerOn() {
	h.t.Helper()
	mustPodman(h.t, "start", h.container())
	h.waitForBoot()
}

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
	return documentedIn(t, "getting-started/hosts.md", command)
}

// documentedIn returns the command after checking that it is a line of a page below docs. Pass constants, and execute
// the result: TestDocs_CommandsAreExecuted in test/repo counts such a call as the test of that line.
func documentedIn(t *testing.T, page, command string) string {
	t.Helper()
	text, err := os.ReadFile("../../docs/" + page)
	if !regexp.MustCompile(`(?m)^ *` + regexp.QuoteMeta(command) + `( +#.*)?$`).Match(text) {
		t.Errorf("%s does not contain the command %q (read error: %v)", page, command, err)
	}
	return command
}
