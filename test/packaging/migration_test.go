//go:build image

package packaging

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const (
	beginMigration = "pgha-agent init --adopt"
	patroniCtl     = "patronictl -c /etc/patroni/*-main.yml "
	backupLabels   = "cd / && runuser -u postgres -- pgbackrest --stanza=shop info | awk '/ backup: / { print $3 }' | xargs"
	// formerState prints what a rehearsal must not change, and a rollback must restore.
	formerState = `cat /etc/cron.d/backup /etc/pgbackrest.conf /etc/postgresql/*/main/pg_hba.conf; ` +
		`ls /etc/systemd/system/multi-user.target.wants; ls /etc/pgha /etc/pgbackrest/conf.d 2>/dev/null | grep -v 'rolled-back\|:$\|^$'; ` +
		`systemctl list-units --plain --no-legend --state=running 'pg*' 'patroni*' 'etcd*' 'haproxy*' 'keepalived*' | cut -d ' ' -f 1`
)

// patroniStack is a cluster of Debian's Patroni with etcd, HAProxy, PgBouncer, keepalived and pgBackRest, under a writer,
// a pooled writer and a logical consumer that use its virtual address without TLS.
type patroniStack struct {
	*cluster
	client *host
	vip    string
	// reported is the number of each writer's commits that belong to earlier steps.
	reported map[string]int
}

func TestPackage_MigrationFromPatroni(t *testing.T) {
	s := startPatroniStack(t)
	first := s.hosts[0]
	backups := first.run(backupLabels)
	former := map[*host]string{}
	for _, h := range s.hosts {
		former[h] = h.run(formerState)
	}
	expectFormer := func() {
		t.Helper()
		for _, h := range s.hosts {
			h.waitFor(formerState, former[h])
		}
		first.expect(patroniCtl+"list | grep -c -i 'maintenance'", "0")
	}

	s.rehearse()
	expectFormer()
	s.finishStep("rehearsal")

	started := first.run(sql("SELECT pg_postmaster_start_time()"))
	s.begin(" --force")
	s.awaitAll("exit status 0")
	first.expect(sql("SELECT pg_postmaster_start_time()"), started)
	s.finishStep("migration")
	s.expectKept(backups)
	first.expectRefusal("pgha-agent rotate-token --force", "the migration of this cluster is not finished")

	// The way back begins with another leader, and after a backup of pgha.
	first.waitFor("pghactl backup now --type incremental &>/dev/null && echo ok", "ok")
	backups = first.run(backupLabels)
	first.waitFor("pghactl switchover --force &>/dev/null && echo ok", "ok")
	s.finishStep("switchover")
	s.hosts[2].show(documentedIn(t, patroniPage, "pgha-agent init --rollback") + " --force")
	expectFormer()
	first.waitFor(patroniCtl+"list | grep -c streaming", "2")
	s.finishStep("rollback")

	s.migrateWithPowerCut()
	s.expectKept(backups)
	s.hosts[1].show(documentedIn(t, patroniPage, "pgha-agent init --finish") + " --force")
	s.finishStep("finish")
	s.expectKept(backups)
	s.expectClusterOfInit()
}

// The daemon alone has replaced Patroni before, and the cluster keeps its etcd.
func TestPackage_MigrationFromHandWrittenCluster(t *testing.T) {
	s := startPatroniStack(t)
	first := s.hosts[0]
	backups := first.run(backupLabels)
	first.run(patroniCtl + "pause --wait")
	for _, h := range slices.Backward(s.hosts) {
		h.run("install -D -m 640 -g postgres /etc/patroni/*-main.yml /etc/pgha/pgha.yml && " +
			"systemctl disable --now patroni@" + s.major + "-main && systemctl enable --now pgha-agent")
	}
	first.waitFor("pghactl resume --wait &>/dev/null && echo ok", "ok")
	migrate := func() {
		first.waitFor("pghactl list | grep -c 'Replica.*streaming'", "2")
		s.begin(" --keep-etcd --force")
		s.awaitAll("exit status 0")
		s.finishStep("migration")
	}
	migrate()
	first.show("pgha-agent init --rollback --force")
	first.expect("cmp /etc/patroni/*-main.yml /etc/pgha/pgha.yml && echo equal", "equal")
	s.finishStep("rollback")
	migrate()
	first.show("pgha-agent init --finish --force")
	first.run("pgha-agent rotate-token --force")
	first.expect("systemctl is-active etcd pgha-etcd | xargs", "active inactive")
	first.expect(backupLabels, backups)
	s.finishStep("finish")
}

func startPatroniStack(t *testing.T) *patroniStack {
	t.Helper()
	n := newNetwork(t)
	s := &patroniStack{cluster: &cluster{t: t}, vip: n.address(100), reported: map[string]int{}}
	var addresses []string
	for _, name := range []string{"db1", "db2", "db3"} {
		h := n.boot(name, "pgha-test-host:patroni")
		h.upload(oldPackage)
		h.run("dpkg --install pgha_*.deb")
		s.hosts = append(s.hosts, h)
		addresses = append(addresses, h.address)
	}
	for _, h := range s.hosts {
		h.background("setup " + s.vip + " " + strings.Join(addresses, " "))
	}
	s.client = n.boot("app", "pgha-test-host:patroni")
	s.major = s.client.run("ls /usr/lib/postgresql")
	s.awaitAll("exit status 0")
	s.hosts[0].waitFor(patroniCtl+"list | grep -c streaming", "2")
	i := slices.IndexFunc(s.hosts, func(h *host) bool { return h.run(sql("SELECT pg_is_in_recovery()")) == "f" })
	s.hosts[0], s.hosts[i] = s.hosts[i], s.hosts[0]
	first := s.hosts[0]
	first.run(sql("CREATE ROLE shop LOGIN PASSWORD 'secret'; CREATE ROLE consumer LOGIN REPLICATION PASSWORD 'secret'; " +
		"CREATE TABLE writes (id uuid DEFAULT gen_random_uuid()); ALTER TABLE writes OWNER TO shop"))
	first.run(sql("ALTER SYSTEM SET work_mem = '7MB'") + " -c 'SELECT pg_reload_conf()'")
	first.run("cd / && for c in stanza-create 'backup --type=full' 'backup --type=full'; do " +
		"runuser -u postgres -- pgbackrest --stanza=shop $c || exit; done")
	s.psql = "psql '" + s.target("shop", 5433) + "'"
	for _, h := range s.hosts { // Patroni restarts each standby to copy the slot, and rewrites its files
		h.waitFor(sql("SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'orders'"), "1")
	}
	first.waitFor(patroniCtl+"list | grep -c streaming", "2")
	s.client.waitFor(s.query("SELECT 1"), "1")
	s.client.run(fmt.Sprintf("systemd-run --unit direct writer direct '%s' && systemd-run --unit pooled writer pooled '%s' && "+
		"systemd-run --unit consumer -p Restart=always -p RestartSec=1 -p StartLimitIntervalSec=0 "+
		"pg_recvlogical --start --no-loop --slot orders -F 1 -s 1 -f /root/changes -d '%s'",
		s.target("shop", 5000), s.target("shop", 6432), s.target("consumer", 5000)))
	s.finishStep("start")
	return s
}

func (s *patroniStack) target(role string, port int) string {
	return fmt.Sprintf("host=%s port=%d user=%s password=secret dbname=postgres sslmode=disable connect_timeout=2 "+
		"tcp_user_timeout=5000 keepalives_idle=2 keepalives_interval=1", s.vip, port, role)
}

func (s *patroniStack) awaitAll(text string) {
	s.t.Helper()
	for _, h := range s.hosts {
		h.waitForOutput(text)
	}
}

// begin starts the command on the leader with flags, and the printed one on the others.
func (s *patroniStack) begin(flags string) {
	s.t.Helper()
	s.hosts[0].background(documentedIn(s.t, patroniPage, beginMigration) + flags)
	token := regexp.MustCompile(`pgha1-\S+`).FindString(s.hosts[0].waitForOutput("Waiting for the other hosts"))
	for _, h := range s.hosts[1:] {
		h.background(documentedIn(s.t, patroniPage, "pgha-agent init --token - --adopt") + " <<<" + token)
	}
}

// rehearse puts different obstacles on the three hosts, all of which one run must list.
func (s *patroniStack) rehearse() {
	first, second, third := s.hosts[0], s.hosts[1], s.hosts[2]
	second.expectRefusal(beginMigration, "begin on the leader "+first.name)
	const alias = `s/^\[databases\]$/&\nold = host=127.0.0.1 port=5000 dbname=postgres/`
	first.run("sed -i.saved '" + alias + "' /etc/pgbouncer/pgbouncer.ini")
	second.run("systemd-run --unit other python3 -m http.server 5002")
	second.waitFor("ss -Hltn sport = :5002 | wc -l", "1")
	third.run("sed -i.saved 's,/replica,/async,' /etc/haproxy/haproxy.cfg")
	s.begin(" --force")
	s.awaitAll("exit status 1")
	plan := strings.Join(strings.Fields(first.run("cat background.log")), " ")
	for _, want := range []string{
		first.address + `: PgBouncer's database "old" is an alias`, second.address + ": another program uses port 5002",
		third.address + `: HAProxy's section "standbys" checks neither`, "The virtual IP address " + s.vip,
		"repo1-retention-full=2", "no automatic failover for about",
	} {
		if !strings.Contains(plan, want) {
			s.t.Errorf("the plan lacks %q", want)
		}
	}
	first.run("mv /etc/pgbouncer/pgbouncer.ini{.saved,}")
	second.run("systemctl stop other")
	third.run("mv /etc/haproxy/haproxy.cfg{.saved,}")
	s.begin(" --check")
	s.awaitAll("exit status 0")
}

// migrateWithPowerCut cuts the power of all hosts when Patroni and its etcd have stopped, and no agent has started.
func (s *patroniStack) migrateWithPowerCut() {
	first := s.hosts[0]
	first.run("systemctl mask --runtime pgha-etcd") // until the reboot, this holds the migration at that point
	s.begin(" --force")
	first.waitFor("journalctl -u pgha-migration | grep -c -m1 'step 5 .*masked'", "1")
	for _, h := range s.hosts {
		h.expect("systemctl is-active patroni@"+s.major+"-main etcd pgha-agent | grep -c ^active", "0")
	}
	s.finishStep("preparation")
	for _, h := range s.hosts {
		h.vanish()
	}
	for _, h := range slices.Backward(s.hosts) {
		h.powerOn()
	}
	s.hosts[1].show(beginMigration)
	s.finishStep("power cut")
}

// finishStep checks that the clients continue, that no acknowledged row is lost, and that the consumer has each. It logs how
// long the writers have waited since the previous step.
func (s *patroniStack) finishStep(name string) {
	s.t.Helper()
	var acknowledged []string
	for _, writer := range []string{"direct", "pooled"} {
		count := "cat " + writer + " 2>/dev/null | wc -l"
		s.client.waitFor(fmt.Sprintf("[ $(%s) -gt $((%s + 5)) ] && echo ok || tail -n 3 %s.errors", count, s.client.run(count), writer), "ok")
		rows := strings.Fields(s.client.run("cat " + writer))
		var waited, last float64
		var gaps []float64
		for i, row := range rows[s.reported[writer]:] {
			id, text, _ := strings.Cut(row, "|")
			at, _ := strconv.ParseFloat(text, 64)
			if gap := at - last; i > 0 && gap > 0.15 {
				waited, gaps = waited+gap, append(gaps, gap)
			}
			last = at
			acknowledged = append(acknowledged, id)
		}
		s.reported[writer] = len(rows) - 1
		s.t.Logf("%s: the %s writer waited %.2f s in all: %.2f", name, writer, waited, gaps)
	}
	s.client.run("cut -s -d '|' -f 1 direct pooled | sort >expected") // psql prints an empty line for a failed statement
	s.client.waitFor(s.query("SELECT 1"), "1")
	if lost := s.client.run("set -o pipefail; " + s.query("SELECT id FROM writes") + " | sort | comm -13 - expected"); lost != "" {
		s.t.Fatalf("UNSAFE: %s: acknowledged rows are lost:\n%.500s", name, lost)
	}
	s.client.waitFor(`grep -so "id.uuid.:'[^']*" changes | cut -d "'" -f 2 | sort -u | comm -13 - expected | head | `+
		`grep -F -f - direct pooled || true`, "")
	holders := 0
	for _, h := range s.hosts {
		holders += strings.Count(h.run("ip -o address"), " "+s.vip+"/")
	}
	if holders != 1 || len(acknowledged) == 0 {
		s.t.Errorf("%s: %d interfaces have the virtual address, and %d rows were written", name, holders, len(acknowledged))
	}
}

// expectKept checks what the operators rely on. backups lists the labels from before.
func (s *patroniStack) expectKept(backups string) {
	s.t.Helper()
	first := s.hosts[0]
	first.waitFor(countQuorumStandbys, "2")
	first.waitFor("pghactl list | grep -A 3 '^WARNING\\|^CRITICAL'", "")
	s.client.waitFor("psql '"+s.target("shop", 5001)+"' -XAtc 'SELECT pg_is_in_recovery()'", "t")
	for _, h := range s.hosts {
		h.expect(sql("SELECT current_setting('max_connections'), current_setting('work_mem'), "+
			"(SELECT count(*) FROM pg_settings WHERE pending_restart)"), "77|7MB|0")
		h.expect("grep -c 'rack: r1\\|on_role_change' /etc/pgha/pgha.local.yml", "2")
		h.expect("grep -c -v '^#' /etc/cron.d/backup", "0")
		h.expect("grep -c 'max_client_conn = 321' /run/pgha-pooler/pgbouncer.ini", "1")
	}
	first.expect("pghactl show-config | grep -c 'repo1-retention-full: .\\?2\\|full: 0 1 29 2\\|passphrase'", "2")
	primary, _ := s.primary()
	segment := primary.run(sql("SELECT pg_walfile_name(pg_switch_wal())"))
	first.waitFor("ls "+sharedDir+"/archive/shop/*/* | grep -c ^"+segment+"-", "1")
	first.expect(backupLabels, backups)
}

// expectClusterOfInit uses what only a cluster from init can do.
func (s *patroniStack) expectClusterOfInit() {
	first := s.hosts[0]
	for _, h := range s.hosts {
		h.waitFor("ls /etc/pgha/migration.json /etc/postgresql/*/main/postgresql.conf 2>/dev/null | wc -l", "0")
		h.expect(`pgha-agent init -o json | grep -c '"changed": false'`, "1")
		h.expect("ls /etc/systemd/system/multi-user.target.wants | grep 'pgha\\|patroni@\\|etcd\\|haproxy\\|bouncer\\|keepalived' | xargs",
			"pgha-agent.service pgha-etcd.service pgha-pooler-read.service pgha-pooler.service pgha-proxy.service pgha-vip.service")
	}
	primary, _ := s.primary()
	primary.expect(sql("SELECT count(*) FROM pg_stat_replication JOIN pg_stat_ssl USING (pid) WHERE client_dn IS NOT NULL"), "2")
	first.run("pgha-agent rotate-token --force")
	token := regexp.MustCompile(`pgha1-\S+`).FindString(first.run("pgha-agent init"))
	fourth := first.network.addInstalled("db4")
	fourth.run("systemctl disable --now haproxy && pgha-agent init --token - --join <<<" + token)
	first.waitFor(countQuorumStandbys, "3")
	fourth.expect("grep -c 'pool_mode = transaction\\|client_tls_sslmode = prefer' /run/pgha-pooler/pgbouncer.ini", "2")
	first.waitFor("pghactl backup verify &>/dev/null && echo ok", "ok")
	first.waitFor("pghactl list | grep -c logical_slot_not_ready", "0")
	s.finishStep("rotation and join")
	primary.vanish()
	s.hosts = append(slices.DeleteFunc(s.hosts, func(h *host) bool { return h == primary }), fourth)
	s.finishStep("failover")
}
