package daemon

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// capabilityEnv makes the test below act as a non-root fencer with CAP_NET_ADMIN.
const capabilityEnv = "PGHA_TEST_RIGHTS"

// The successor must inherit CAP_NET_ADMIN, although the fencer prevents servers from inheriting it.
func TestSuccessor_InheritsNetAdmin(t *testing.T) {
	if os.Getenv(capabilityEnv) == "" {
		self, err := os.Executable()
		must(t, err)
		c := exec.Command("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "--inh-caps=+net_admin",
			"--ambient-caps=+net_admin",
			self, "-test.run=^"+t.Name()+"$", "-test.v")
		c.Env, c.Dir = append(os.Environ(), capabilityEnv+"=1"), "/"
		if out, err := c.CombinedOutput(); err != nil || !strings.Contains(string(out), "--- PASS") {
			t.Fatalf("%v: %s", err, out)
		}
		return
	}
	must(t, sys.ClearAmbientNetAdmin())
	effective := func(given []uintptr) string {
		c := exec.Command("grep", "CapEff", "/proc/self/status")
		c.SysProcAttr = &syscall.SysProcAttr{AmbientCaps: given}
		out, err := c.Output()
		must(t, err)
		return strings.TrimLeft(strings.TrimPrefix(strings.TrimSpace(string(out)), "CapEff:"), "\t 0")
	}
	if server, next := effective(nil), effective(sys.AmbientNetAdmin()); server != "" || next != "1000" {
		t.Errorf("capabilities of a server: %q, of the successor: %q; want none and 1000", server, next)
	}
}
