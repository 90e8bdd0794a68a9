//go:build image

package packaging

import (
	"regexp"
	"strings"
	"testing"
)

// The secret needs quoting in a shell, and -v prints the result of every task without no_log.
const playbook = `ANSIBLE_PIPELINING=1 ANSIBLE_HOST_KEY_CHECKING=0 ANSIBLE_DISPLAY_SKIPPED_HOSTS=0 ` +
	`ANSIBLE_PYTHON_INTERPRETER=auto_silent ansible-playbook -v -i inventory.yml /src/deploy/ansible/pgha.yml ` +
	`-e '{"pgha_wait_seconds": 120, "pgha_backup_environment": {"PGBACKREST_REPO1_S3_KEY_SECRET": "hidden; $key"}}'`

func TestAnsible_Lint(t *testing.T) {
	newNetwork(t).addClient().show("cp -r /src/deploy/ansible . && cd ansible && " +
		"ansible-lint --offline --strict --profile production && ansible-doc -t role -r roles pgha | grep pgha_backup")
}

func TestAnsible_InstallAddMemberAndUpgrade(t *testing.T) {
	hosts := startHosts(t)
	n, db1, db2 := hosts[0].network, hosts[0], hosts[1]
	hosts = append(hosts, n.add("db4"))
	control := n.addClient()
	control.manage(hosts...)
	usePackage := func(dir string) {
		control.upload(dir)
		control.run("mv pgha_*.deb pgha.deb")
	}
	play := func(wantChanged string) {
		t.Helper()
		out := control.run(playbook)
		var changed []string
		for _, m := range regexp.MustCompile(`(?m)^(db\d) +: ok=\d+ +changed=[1-9]`).FindAllStringSubmatch(out, -1) {
			changed = append(changed, m[1])
		}
		if strings.Join(changed, " ") != wantChanged {
			t.Errorf("the play changed %v, want [%s]:\n%s", changed, wantChanged, out)
		}
		if secret := regexp.MustCompile(`pgha\d-|hidden;|` + db1.credentials().Password).FindString(out); secret != "" {
			t.Errorf("the play printed the secret %q", secret)
		}
		t.Log(out[strings.LastIndex(out, "PLAY RECAP"):])
	}
	members := func(field string) string {
		return `pghactl list -o json | grep -oP '"` + field + `": "\K[^"]+' | xargs`
	}

	inventory := n.example("ansible.md", "yaml")
	control.writeFile("inventory.yml", inventory)
	usePackage(oldPackage)
	control.expectFailure(playbook+" --limit db1", "Include an existing member")
	play("db1 db2 db3")
	db1.expect(members("zone"), "a b c")
	db2.run(`grep -rqF '=hidden; $key' /etc/pgbackrest`)
	play("")

	control.writeFile("inventory.yml", inventory+"    db4: {ansible_host: "+hosts[3].address+", pgha_site: c}")
	play("db4")
	db1.expect(members("zone"), "a b c c")

	identity, etcd := sql("SELECT pg_is_in_recovery(), pg_postmaster_start_time()"), "systemctl show -P MainPID pgha-etcd"
	var servers, etcds []string
	for _, h := range hosts {
		servers, etcds = append(servers, h.run(identity)), append(etcds, h.run(etcd))
	}
	// A failure on the second host must leave the remaining ones alone.
	usePackage(newPackage)
	db2.writeFile("/etc/dpkg/dpkg.cfg.d/fail", "pre-invoke=test ! -e /var/cache/pgha.upgrading")
	control.expectFailure(playbook, " hook 'test")
	db1.expect(members("pgha_version"), newVersion+strings.Repeat(" "+oldVersion, 3))
	db2.run("rm /etc/dpkg/dpkg.cfg.d/fail")
	play("db2 db3 db4")
	db1.expect(members("pgha_version"), newVersion+strings.Repeat(" "+newVersion, 3))
	for i, h := range hosts {
		h.expect(identity, servers[i])
		if restarted, hasEtcd := h.run(etcd) != etcds[i], h.name != "db4"; restarted != hasEtcd {
			t.Errorf("%s: etcd restarted: %t, want %t", h.name, restarted, hasEtcd)
		}
	}
	play("")
}

// manage lets this control node log in to the hosts.
func (h *host) manage(hosts ...*host) {
	key := h.run("[ -e .ssh/id_ed25519 ] || ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519; cat .ssh/id_ed25519.pub")
	for _, other := range hosts {
		// The hosts cannot update APT's lists, so these must appear recent.
		other.run("mkdir -p .ssh && echo " + key + " >.ssh/authorized_keys && systemctl start ssh && touch /var/lib/apt/lists")
	}
}

func TestAnsible_AdoptReplaceAndRestore(t *testing.T) {
	n := newNetwork(t)
	control := n.addClient()
	control.upload(oldPackage)
	control.run("mv pgha_*.deb pgha.deb")
	var created []*host
	play := func(variables string, hosts ...*host) string {
		t.Helper()
		control.manage(hosts...)
		inventory := "pgha:\n  vars: {ansible_user: root, pgha_package: /root/pgha.deb, pgha_backup: " + sharedDir +
			", pgha_vip: " + n.address(50) + ", pgha_dns_name: db.example.com, " + variables + ", pgha_hosts: [" +
			created[0].address + ", " + created[1].address + ", " + created[2].address + "]}\n  hosts:\n"
		for _, h := range hosts {
			inventory += "    " + h.name + ": {ansible_host: " + h.address + "}\n"
		}
		control.writeFile("inventory.yml", inventory)
		out := control.run(playbook)
		if strings.Contains(out, "pgha1-") {
			t.Error("the play printed a token")
		}
		return out[strings.LastIndex(out, "PLAY RECAP"):]
	}

	db1, db2, witness := n.addInstalled("db1"), n.addInstalled("db2"), n.add("small")
	created = []*host{db1, db2, witness}
	db1.waitFor(sql("CREATE TABLE precious AS SELECT 42"), "")
	const adoption = "pgha_adopt: true, pgha_witness: true, pgha_encrypt_backups: true"
	play(adoption, created...)
	db2.waitFor(sql("TABLE precious"), "42")
	witness.expect("systemctl is-active pgha-etcd; ls /usr/lib/postgresql/*/bin/postgres 2>/dev/null", "active")
	db2.expect("systemctl is-active pgha-vip; pghactl show-config | grep -c db.example.com", "active\n1")
	if recap := play(adoption, created...); regexp.MustCompile(`changed=[1-9]`).MatchString(recap) {
		t.Errorf("the second play changed something:\n%s", recap)
	}

	db2.vanish()
	db3 := n.addInstalled("db3")
	play(adoption+", pgha_replace: [db2]", db1, db3, witness)
	db1.waitFor("pghactl list | grep -v learner | grep -c '^etcd: 3 of 3'", "1")
	db1.waitFor("pghactl backup list | grep -cm1 -E '^[0-9-]+F '", "1")
	db1.expect("head -c 8 "+sharedDir+"/backup/main/backup.info", "Salted__")

	token := db1.run(`pgha-agent init -o json | grep -o 'pgha1-[^"]*'`)
	for _, h := range []*host{db1, db3, witness} {
		h.vanish()
	}
	created = []*host{n.addInstalled("db4"), n.addInstalled("db5"), n.addInstalled("db6")}
	play("pgha_restore: true, pgha_token: "+token, created...)
	created[2].waitFor(sql("TABLE precious"), "42")
}
