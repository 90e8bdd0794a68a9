//go:build image

package packaging

import (
	"os/exec"
	"strings"
	"testing"
)

// The Makefile has signed newPackage with a key that no longer exists.
func TestPackage_SignedRepository(t *testing.T) {
	n := newNetwork(t)
	server, h := n.add("web"), n.add("db1")
	mustPodman(t, "cp", newPackage+"/apt", server.container()+":/srv/apt")
	mustPodman(t, "cp", newPackage+"/pgha.asc", h.container()+":/root/")
	server.run("cp -a /srv/apt /srv/original && systemd-run python3 -m http.server --directory /srv/apt 80")
	server.waitFor("ss -Hltn sport = :80 | wc -l", "1")
	// Debian's own repositories are out of reach.
	h.run("rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*; echo 'Acquire::http::Proxy::" + server.address +
		` "DIRECT";' >/etc/apt/apt.conf.d/direct`)
	guide := func(command string) string {
		return strings.Replace(documentedIn(t, "getting-started/install.md", command),
			"https://apt.example.com", "http://"+server.address, 1)
	}
	h.run(guide("echo 'deb [signed-by=/etc/apt/keyrings/pgha.asc] https://apt.example.com stable main' " +
		">/etc/apt/sources.list.d/pgha.list"))
	install := guide("apt update && apt install pgha")
	refuse := func(want string) {
		t.Helper()
		h.expectFailure("rm -f /var/lib/apt/lists/"+server.address+"*; "+install, want)
		h.expect("ls /usr/bin/pgha* 2>/dev/null", "")
	}

	h.run("install -D /usr/share/keyrings/debian-archive-keyring.gpg /etc/apt/keyrings/pgha.asc")
	refuse("is not signed")
	h.run(guide("install -D -m 644 pgha.asc /etc/apt/keyrings/pgha.asc"))

	// The attacker alters the package, then its checksums in the index, and then those of the index.
	const rehash = `; for sum in md5sum sha1sum sha256sum sha512sum; do
		sed -i "s/$($sum </srv/original/$file | cut -d' ' -f1)/$($sum <$file | cut -d' ' -f1)/" $list; done`
	const packages = "$(echo dists/stable/main/binary-*/Packages)"
	server.run("cd /srv/apt; printf altered | dd of=$(echo pool/*.deb) bs=1 seek=100000 conv=notrunc")
	refuse(".deb  Hash Sum mismatch")
	server.run("cd /srv/apt; file=$(echo pool/*.deb) list=" + packages + rehash)
	refuse("Packages  Hash Sum mismatch")
	server.run("cd /srv/apt; file=" + packages + " list='dists/stable/InRelease dists/stable/Release'" + rehash)
	refuse("is not signed")

	server.run("cp -a /srv/original/. /srv/apt")
	if out := h.show(install); strings.Contains(out, "Warning:") || strings.Contains(out, "\nW:") {
		t.Error("apt printed a warning")
	}
	h.expect("pgha-agent --version", "pgha-agent "+newVersion)
}

func TestPackage_SignedChecksums(t *testing.T) {
	dir := t.TempDir()
	run := func(command string) error {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", command)
		cmd.Dir, cmd.Env = dir, append(cmd.Environ(), "GNUPGHOME="+t.TempDir())
		out, err := cmd.CombinedOutput()
		t.Logf("# %s\n%s", command, out)
		return err
	}
	const page = "getting-started/install.md"
	verify := documentedIn(t, page, "gpg --dearmor <pgha.asc >pgha.gpg") + " && " +
		documentedIn(t, page, "gpgv --keyring ./pgha.gpg SHA256SUMS.asc SHA256SUMS && sha256sum --check --ignore-missing SHA256SUMS")
	if err := exec.CommandContext(t.Context(), "cp", "-r", newPackage+"/.", dir).Run(); err != nil {
		t.Fatal(err)
	}
	if err := run(verify); err != nil {
		t.Fatalf("could not verify the files: %v", err)
	}
	for _, attack := range []string{"echo >>$(echo pgha_*.deb)", "sha256sum pgha_*.deb >SHA256SUMS"} {
		if err := run(attack); err != nil {
			t.Fatal(err)
		}
		if run(verify) == nil {
			t.Errorf("the verification passed after: %s", attack)
		}
	}
}
