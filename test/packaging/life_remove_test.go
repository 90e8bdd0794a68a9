//go:build image

package packaging

import (
	"regexp"
	"strings"
)

// removePgha turns the cluster into one server of Debian's.
func (l *life) removePgha() {
	l.waitHealthy()
	leader, standbys := l.leader()
	var names []string
	for _, h := range l.network.hosts { // the slots of replaced members remain for a while
		names = append(names, h.name)
	}
	adapt := strings.NewReplacer("17", l.major, "db1', 'db2', 'db3", strings.Join(names, "', '"))
	page := func(commands ...string) string {
		for i, command := range commands {
			commands[i] = adapt.Replace(documentedIn(l.t, membersPage, command))
		}
		return "set -e\n" + strings.Join(commands, "\n")
	}
	const stopAgent = "systemctl disable --now pgha-agent"
	leader.run(page("pghactl edit-config --force --set synchronous_mode=false"))
	for _, h := range standbys {
		h.run(page(stopAgent))
	}
	l.writer.finishStep("stop of the standbys")
	data := leader.run(sql("SHOW data_directory"))
	leader.show(page(
		`data=$(runuser -u postgres -- psql -XAtc 'SHOW data_directory')`,
		stopAgent,
		`sed -i -E '/^(#|archive_|include_if_exists|recovery_|restart_after_crash|ssl|synchroni[a-z]+_standby_)/d' $data/postgresql.conf`,
		`sed -i "s|'postgresql.base.conf'|'$data/postgresql.base.conf'|" $data/postgresql.conf`,
		`sed -i '/^#/d; /clientcert=/d; /pgha_pooler/d' $data/pg_hba.conf`,
		"pg_createcluster 17 db --datadir $data --port 5432 --start-conf auto",
		"pg_conftool 17 db set ssl on",
		"pg_conftool 17 db set ssl_cert_file /etc/ssl/certs/ssl-cert-snakeoil.pem",
		"pg_conftool 17 db set ssl_key_file /etc/ssl/private/ssl-cert-snakeoil.key",
		"systemctl enable --now postgresql postgresql@17-db",
		`runuser -u postgres -- psql --cluster 17/db -c "SELECT pg_drop_replication_slot(slot_name) `+
			`FROM pg_replication_slots WHERE slot_name IN ('db1', 'db2', 'db3')"`,
		`echo "SELECT format('ALTER ROLE %I PASSWORD NULL', rolname) FROM pg_roles WHERE rolname ~ '^(replicator$|pgha_)' \gexec" |`,
		"runuser -u postgres -- psql --cluster 17/db"))
	l.redirect(regexp.MustCompile(`@.*`).ReplaceAllString(l.psql,
		"@"+leader.address+"/app?sslmode=require&keepalives_idle=1&keepalives_interval=1'"))
	for _, h := range l.hosts {
		h.run(page("systemctl stop --no-block pgha-etcd"))
	}
	for _, h := range l.hosts {
		h.run(page("apt purge pgha", "mkdir -m 700 /root/pgha && mv /etc/pgha /var/lib/pgha/etcd /root/pgha",
			"mv /etc/pgbackrest/conf.d/pgha.conf /root/pgha"))
		h.waitFor("pgrep -cf '^/usr/bin/pgha'", "0")
	}
	leader.run("data=" + data + "\n" + page("mv $data.pgha /root/pgha"))
	l.writer.finishStep("removal")

	for _, h := range l.hosts {
		h.vanish()
	}
	leader.powerOn()
	l.hosts, l.join = []*host{leader}, ""
	l.writer.finishStep("reboot of the remaining server")
	leader.show("pg_lsclusters; cat /etc/postgresql/*/db/{postgresql,pg_hba}.conf")
	leader.expect(sql("SELECT count(*), current_setting('synchronous_standby_names'), current_setting('archive_mode'), "+
		"current_setting('restart_after_crash') FROM pg_replication_slots"), "0||off|on")
	leader.expect(sql("SELECT count(rolpassword) FROM pg_authid WHERE rolname IN ('replicator', 'pgha_pooler')"), "0")
	leader.expect(`grep -c '\.pgha\|/etc/pgha\|pgha-agent' /etc/postgresql/*/db/postgresql.conf`, "0")
}

// redirect makes the writer, and all later queries, use another psql command.
func (l *life) redirect(psql string) {
	l.t.Helper()
	l.client.writeFile("/root/writer.sh", strings.Replace(l.client.run("cat writer.sh"), l.psql, psql, 1))
	l.client.run("systemctl restart writer")
	l.psql = psql
}
