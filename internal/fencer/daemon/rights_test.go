package daemon

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// rightsVariable makes the test below play the fencer that is not root and may close the wire.
const rightsVariable = "PGHA_TEST_RIGHTS"

// The next fencer must have the right that this one has, although this one has made sure that no server
// inherits it.
func TestTheNextFencerMayCloseTheWireAsThisOneMay(t *testing.T) {
	if os.Getenv(rightsVariable) == "" {
		self, err := os.Executable()
		must(t, err)
		c := exec.Command("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "--inh-caps=+net_admin", "--ambient-caps=+net_admin",
			self, "-test.run=^"+t.Name()+"$", "-test.v")
		c.Env, c.Dir = append(os.Environ(), rightsVariable+"=1"), "/"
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
		t.Errorf("a server has the rights %q, the next fencer %q; want none and 1000", server, next)
	}
}
