//go:build image

package packaging

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"

	"github.com/pgha/pgha/internal/config"
)

const recoveryPage = "how-to/disaster-recovery.md"

// loseAll destroys all hosts three times, and restores the cluster at new addresses: with the token, without it, and
// with a token that has a list of repositories.
func (l *life) loseAll() {
	const command = "pgha-agent init --restore --hosts 198.51.100.21,198.51.100.22,198.51.100.23 --backup /mnt/backups"
	h := l.hosts[0]
	h.waitFor("pghactl backup list | grep -cm1 -E '^[0-9-]+F '", "1")
	h.expect("grep -rlE 'db-system-id|backrest-format' "+sharedDir, "") // the repository is encrypted
	passphrase := "PGBACKREST_REPO1_CIPHER_PASS=" + h.run("sed -n s/^repo1-cipher-pass=//p /etc/pgbackrest/conf.d/pgha.conf") + " "
	token := "echo " + strings.Fields(l.join)[1] + " | "
	at := func(hosts []*host, command string) string {
		return strings.NewReplacer("198.51.100.21", hosts[0].address, "198.51.100.22", hosts[1].address,
			"198.51.100.23", hosts[2].address).Replace(command)
	}

	hosts := l.spareHosts("a")
	withToken := token + at(hosts, documentedIn(l.t, recoveryPage, command+" --token -"))
	hosts[0].expectRefusal(withToken+" --force", "is still running at")
	hosts[0].expectRefusal(passphrase+at(hosts, command)+" --force", "is still running at")
	rows := l.destroy("21MB")
	hosts[0].run("ip address add " + h.address + "/24 dev eth0")
	hosts[0].expectRefusal(token+"pgha-agent init --token - --address "+h.address, "add --restore")
	hosts[0].run("ip address del " + h.address + "/24 dev eth0")
	hosts[1].expectRefusal(withToken, "is not the first in --hosts")
	hosts[0].expectRefusal(withToken+" --to-time '2001-01-01 00:00Z'", "--to-time can be from")
	hosts[0].expectRefusal(withToken, "--force: required without a terminal")
	l.recreate(hosts, withToken+" --force", "21MB", rows)

	hosts = l.spareHosts("b")
	rows = l.destroy("22MB")
	withoutToken := at(hosts, documentedIn(l.t, recoveryPage, command))
	hosts[0].expectRefusal(withoutToken, "the passphrase is wrong, missing or not needed")
	hosts[0].expectRefusal("PGBACKREST_REPO1_CIPHER_PASS=wrong "+withoutToken, "the passphrase is wrong")
	hosts[0].expectRefusal(passphrase+withoutToken+" --backup /srv", "the repository is empty")
	hosts[0].expectRefusal(passphrase+withoutToken+" --cluster other", "has no cluster other, only main")
	hosts[0].expectRefusal(passphrase+withoutToken+" --pg-version 14", "the backup has")
	// script(1) provides the terminal for the question.
	l.recreate(hosts, "echo yes | "+passphrase+"script -qec '"+withoutToken+"' /dev/null | tr -d '\\r'", "22MB", rows)

	h = l.hosts[0]
	h.run("pghactl edit-config --force -s pgha.backup.to=null -s 'pgha.backup.pgbackrest={global: {repo1-bundle: y}, " +
		"repos: [{name: repo1, volume: {path: " + sharedDir + `}, schedules: {full: "0 2 * * 0"}}]}'`)
	h.waitFor("grep -c repos /var/lib/pgha/*/main.pgha/"+config.SavedDynamicFile, "1")
	token = "echo " + l.printedCommand(h.run("pgha-agent init"), "pgha1-") + " | "
	hosts = l.spareHosts("c")
	rows = l.destroy("23MB")
	withRepos := strings.Replace(at(hosts, command), "--backup "+sharedDir, "--token - --force", 1)
	l.recreate(hosts, token+withRepos, "23MB", rows)

	l.hosts[0].run("pghactl edit-config --force -p work_mem=null")
	l.cutPower()
}

func (l *life) spareHosts(suffix string) (hosts []*host) {
	for i := range 3 {
		hosts = append(hosts, l.network.addInstalled(fmt.Sprint("db", i+1, suffix)))
	}
	return hosts
}

// destroy changes the settings after the last backup, and removes all hosts. It returns rows that were archived.
func (l *life) destroy(workMem string) (rows []string) {
	leader, _ := l.leader()
	leader.show("pghactl edit-config --force -p work_mem=" + workMem + ` -s 'postgresql.pg_hba=["host all user` + workMem +
		` all reject", "local all all scram-sha-256", "hostssl all all all scram-sha-256"]'`)
	leader.waitFor("cd /; runuser -u postgres -- pgbackrest --config-path=$(echo /var/lib/pgha/*/main.pgha/backup) "+
		`info --output=json | grep -oP '"pgha-settings":"\K[^"]+' | tail -1 | base64 -d | grep -c user`+workMem, "1")
	rows = l.writer.progress()[l.writer.first:]
	segment := leader.run(sql("SELECT pg_walfile_name(pg_switch_wal())"))
	leader.waitFor(sql("SELECT last_archived_wal >= '"+segment+"' FROM pg_stat_archiver"), "t")
	for _, h := range l.hosts {
		h.vanish()
		mustPodman(l.t, "rm", "--force", h.container())
	}
	l.client.run("systemctl stop writer")
	return rows
}

// recreate runs a restore on hosts, checks the result, and starts a new writer with the application's old password.
func (l *life) recreate(hosts []*host, command, workMem string, rows []string) {
	h := hosts[0]
	output := h.show(command)
	join := l.printedJoin(output)
	for _, other := range hosts[1:] {
		other.run(join)
	}
	l.hosts, l.join = hosts, strings.TrimSuffix(join, " --restore")
	all := h.run("pgha-agent init")
	lastURL := l.printedCommand(all[strings.LastIndex(all, "    postgresql://"):], "postgresql://")
	l.psql = strings.Fields(l.psql)[0] + " psql '" + lastURL + "'"
	if !strings.Contains(command, "--token") {
		if !strings.Contains(output, "need the new ca.crt") {
			l.t.Error("init did not report that the CA has changed")
		}
		l.client.writeFile("/etc/pgha/ca.crt", h.run("cat /etc/pgha/ca.crt"))
	}
	l.waitHealthy()
	l.client.waitFor(l.query("SHOW work_mem"), workMem)
	h.expect(sql("SELECT count(*) FROM pg_hba_file_rules WHERE user_name = '{user"+workMem+"}'"), "1")
	l.writer.expectStored(rows)
	l.checkPrintedPasswords(h)
	if strings.Contains(output, "# Password: ") {
		l.t.Error("init printed a password for the applications")
	}

	// The cluster has taken over the repository without a command, and repeating init changes nothing.
	h.waitFor("pghactl operations list | grep -cm1 'backup.*succeeded'", "1")
	h.waitFor("pghactl operations list | grep -c running", "0")
	h.show("pghactl list; pghactl backup list")
	if out := h.run(command) + hosts[1].run(join); regexp.MustCompile(`(?m)^(Wrote|Enabled|Restore) `).MatchString(out) {
		l.t.Errorf("the repeated commands printed:\n%s", out)
	}
	l.client.run(l.query("DROP TABLE writes") + " && rm acknowledged errors")
	l.writer = startWriter(l.client, l.cluster)
}

// checkPrintedPasswords logs in with each password that init prints.
func (l *life) checkPrintedPasswords(h *host) {
	var printed map[string]any
	if err := json.Unmarshal([]byte(h.run("pgha-agent init -o json")), &printed); err != nil {
		l.t.Fatal(err)
	}
	for user, password := range map[any]any{printed["user"]: printed["password"], "admin": printed["admin_password"]} {
		if password != "" {
			l.client.expect(fmt.Sprintf("PGPASSWORD=%s psql -XAt -h %s -U %s app -c 'SELECT 1'", password, h.address, user), "1")
		}
	}
}
