//go:build image

package packaging

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// No RPM-based system is available to the tests. These check what can be checked on Debian.

func TestPackage_RPMInstallsAndPassesLint(t *testing.T) {
	files, _ := filepath.Glob(newPackage + "/pgha-*.rpm")
	if len(files) != 1 {
		t.Fatalf("found %d packages in %s, want 1: run make package-test", len(files), newPackage)
	}
	run := func(args ...string) string {
		t.Helper()
		out, err := exec.CommandContext(t.Context(), args[0], args[1:]...).CombinedOutput()
		if err != nil {
			t.Errorf("%s: %v\n%s", strings.Join(args, " "), err, out)
		}
		return strings.TrimSpace(string(out))
	}
	run("rpmlint", "--strict", "--ignore-unused-rpmlintrc", "--rpmlintrc", "../../deploy/package/rpmlintrc", files[0])
	run("rpm", "--checksig", files[0])
	scripts := run("rpm", "--query", "--package", "--scripts", files[0])
	for _, name := range []string{"postinstall", "preuninstall", "postuninstall"} {
		if !strings.Contains(scripts, name+" scriptlet") {
			t.Errorf("the package has no %s script", name)
		}
	}

	root := t.TempDir() // has no shell for the scripts
	run("rpm", "--root", root, "--install", "--nodeps", "--noscripts", files[0])
	run("rpm", "--root", root, "--verify", "--nodeps", "--nouser", "--nogroup", "pgha")
	if got := run(root+"/usr/bin/pgha-agent", "--version"); got != "pgha-agent "+newVersion {
		t.Errorf("got version %q", got)
	}
	run("ls", root+"/usr/share/doc/pgha/docs/how-to") // messages point there
	deb := t.TempDir()
	run("sh", "-c", "dpkg --extract "+newPackage+"/pgha_*.deb "+deb)
	const contents = `cd "$0/usr" && find . -type f ! -path '*/rpm/*' -exec cksum {} + | cut -d ' ' -f 1,2 | sort`
	if run("sh", "-c", contents, root) != run("sh", "-c", contents, deb) {
		t.Error("the .rpm and the .deb have different files: compare their lists in deploy/package/nfpm.yaml")
	}
	run("rpm", "--root", root, "--erase", "--noscripts", "pgha")
	if left := run("find", root+"/usr", "!", "-type", "d", "!", "-path", "*/rpm/*"); left != "" {
		t.Errorf("files remain after the removal:\n%s", left)
	}
}

// The PostgreSQL project's RPMs install to /usr/pgsql-VERSION, and those of the distributions to /usr/bin.
func TestPackage_RPMLayoutsOfPostgreSQL(t *testing.T) {
	for name, directory := range map[string]string{"pgdg": "/usr/pgsql-MAJOR/bin", "appstream": "/usr/bin"} {
		t.Run(name, func(t *testing.T) {
			h := newNetwork(t).addInstalled("db1")
			major := h.run("ls /usr/lib/postgresql")
			bin := strings.Replace(directory, "MAJOR", major, 1)
			// Debian's wrappers and cluster go. The programs look for their libraries in ../lib.
			h.run("pg_dropcluster --stop " + major + " main && systemctl disable --now postgresql pgbouncer haproxy && " +
				"dpkg --purge --force-depends postgresql-client-common 2>&1 && rm -rf /usr/bin/pg_*cluster* /etc/postgresql* && " +
				"mkdir -p " + bin + "/../lib && cd /usr/lib/postgresql/" + major + " && mv bin/* " + bin + " && " +
				"mv lib/* " + bin + "/../lib && " +
				"usermod --home /var/lib/pgsql --move-home postgres && mv /usr/sbin/pgbouncer /usr/bin")
			h.show("pgha-agent init --hosts " + h.address + " --pooler --backup " + sharedDir)
			h.waitFor("pghactl list | grep -c 'db1 accepts writes'", "1")
			h.expect("cut -d ' ' -f 1 /var/lib/pgha/"+major+"/main/postmaster.opts", bin+"/postgres")
			h.waitFor(`pghactl poolers -o json | grep -c '"state": "running"'`, "1")
		})
	}
}
