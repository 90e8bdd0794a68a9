//go:build image

package packaging

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// applications runs third-party programs with the strings of the virtual address that init has printed.
type applications struct {
	*life
	host               *host
	vip, url, password string
	libpq              string // url with timeouts
	steps              int
}

const connectGuide = "how-to/connect.md"

func TestDrivers_ThirdPartyPrograms(t *testing.T) {
	l := startLife(t, "--vip 198.51.100.200")
	a := &applications{
		life: l, host: l.network.boot("programs", "pgha-test-host:applications"), vip: l.network.address(200),
		libpq: l.printedCommand(l.output, "postgresql://"), url: l.hosts[0].credentials().Connections.Write.URL,
		password: l.hosts[0].credentials().Password,
	}
	if !strings.Contains(a.url, "@"+a.vip+":5000/") || !strings.HasPrefix(a.libpq, a.url+"&") {
		t.Fatalf("the first strings are %s and %s", a.libpq, a.url)
	}
	a.start()
	a.checkRoles()
	a.dumpAndRestore()

	holder := a.holder()
	a.hosts[0].show("pghactl switchover --force")
	a.check("switchover")
	a.expectHolder(holder)
	a.rebootHolder()
	for _, h := range a.hosts {
		a.lose(h)
	}
	a.freezeProxy()
	a.refuseBadInput()
	a.addDNSName()
	a.addMember()
}

// shell returns a command with the variables URL and PGPASSWORD.
func (a *applications) shell(command string) string {
	return fmt.Sprintf("export URL='%s' PGPASSWORD=%s; %s", a.url, a.password, command)
}

// via returns a command that runs a query with the first string, but at another address.
func (a *applications) via(address, query string) string {
	return a.shell(fmt.Sprintf("psql '%s' -XAtq -c %q", strings.Replace(a.url, a.vip+":5000", address, 1), query))
}

func (a *applications) sql(query string) string { return a.via(a.vip+":5000", query) }

func (a *applications) start() {
	h := a.host
	h.run("systemctl disable --now postgresql pgbouncer haproxy && mkdir -p /etc/pgha deploy")
	h.writeFile("/etc/pgha/ca.crt", a.hosts[0].run("cat /etc/pgha/ca.crt"))
	mustPodman(a.t, "cp", "testdata/applications/listen.py", h.container()+":/root/")
	h.waitFor(a.sql("SELECT current_user"), "app")
	h.run(a.shell(`systemd-run --unit feeds -E PGPASSWORD -E DATABASE_URL="$URL" -E RUN_MIGRATIONS=1 \
		-E CREATE_ADMIN=1 -E ADMIN_USERNAME=reader -E ADMIN_PASSWORD=password miniflux`))
	a.listen("listener", a.libpq)
	h.writeFile("sqitch.plan", "%project=test\n")
	h.writeFile("sqitch.conf", "[core]\nengine = pg\n[user]\nname = test\nemail = test@example.com")
	a.check("start")
}

func (a *applications) listen(unit, url string) {
	a.host.run(a.shell(fmt.Sprintf("systemd-run --unit %s -E PGPASSWORD -p StandardOutput=truncate:/root/%[1]s.log "+
		"python3 /root/listen.py '%s'", unit, url)))
}

func (a *applications) expectNotification(unit, payload string) {
	a.t.Helper()
	a.host.waitFor(a.sql("NOTIFY events, '"+payload+"'")+"; grep -xm1 "+payload+" "+unit+".log", payload)
}

// check verifies that each program works, without a restart, and has lost nothing.
func (a *applications) check(step string) {
	a.t.Helper()
	h, start := a.host, time.Now()
	a.steps++
	name := fmt.Sprint("step", a.steps)

	// A repeated request is refused if the first one was committed, so the list decides.
	const categories = "curl -sm 5 -u reader:password localhost:8080/v1/categories"
	h.waitFor(fmt.Sprintf(`%s -d '{"title": "%s"}' >/dev/null; %[1]s | grep -o '"step' | wc -l`, categories, name),
		fmt.Sprint(a.steps))
	a.t.Logf("%s: Miniflux wrote after %.1f s", step, time.Since(start).Seconds())
	a.expectNotification("listener", name)

	// The migration fails unless Sqitch holds its advisory lock meanwhile.
	const locks = "FROM pg_locks WHERE locktype = 'advisory'"
	h.writeFile("deploy/"+name+".sql", "CREATE TABLE "+name+" AS SELECT 1 / count(*) "+locks+";")
	h.run("echo '" + name + " 2026-01-01T00:00:00Z test <test@example.com>' >>sqitch.plan")
	h.run(a.shell(`sqitch deploy "db:$URL"`))
	h.waitFor(a.sql("SELECT count(*), (SELECT count(*) "+locks+") FROM sqitch.changes"), fmt.Sprint(a.steps, "|0"))
	a.writer.finishStep(step)
}

func (a *applications) checkRoles() {
	h, member := a.host, a.hosts[0]
	a.host.expectFailure(a.sql("CREATE DATABASE other"), "permission denied")
	a.host.expectFailure(a.sql("CREATE ROLE other"), "permission denied")
	h.expect(a.sql("SELECT DISTINCT query FROM pg_stat_activity WHERE usename <> 'app'"), "<insufficient privilege>")
	const endReplication = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'replicator'"
	h.expectFailure(a.sql(endReplication), "terminate")
	member.expectFailure(asAdmin(a.query(endReplication)), "terminate")
	member.run(asAdmin(a.query("COMMENT ON TABLE step1 IS 'admin manages the objects of app'")))
	member.expect("stat -c '%U %a' /etc/pgha/app.password; grep -rl "+a.password+" /etc /var/lib/pgha",
		"root 600\n/etc/pgha/app.password")
	for _, m := range a.hosts {
		h.expect(a.via(m.address+":5000", "SELECT pg_is_in_recovery()"), "f")
		h.expect(a.via(m.address+":5001", "SELECT pg_is_in_recovery()"), "t")
		h.run("curl -f " + m.address + ":5002/primary")
	}
	h.expect(a.via(a.vip+":6432", "SELECT 1"), "1")
}

// dumpAndRestore checks that the session settings of pg_dump and pg_restore reach no other client.
func (a *applications) dumpAndRestore() {
	a.host.run(a.shell(`set -e; (while [ ! -e restored ]; do curl -fsu reader:password localhost:8080/v1/me; done) >/dev/null &
		pg_dump -Fc -f all.dump "$URL"; pg_dump -Fc -t step1 -f one.dump "$URL"
		pg_restore --clean --exit-on-error -d "$URL" one.dump; touch restored; wait $!`))
	a.writer.expectNoError("dump and restore")
	a.check("dump and restore")
}

// holder waits until exactly one host has the virtual address, and returns it.
func (a *applications) holder() *host {
	a.t.Helper()
	for deadline := time.Now().Add(timeout); time.Now().Before(deadline); time.Sleep(time.Second) {
		holders := slices.DeleteFunc(slices.Clone(a.hosts), func(h *host) bool {
			_, err := h.try("ip -o address | grep -F ' " + a.vip + "/'")
			return err != nil
		})
		if len(holders) == 1 {
			return holders[0]
		}
	}
	a.t.Fatal("timed out: not exactly one host has the virtual address")
	return nil
}

func (a *applications) expectHolder(want *host) {
	a.t.Helper()
	if got := a.holder(); got != want {
		a.t.Errorf("the address has moved from %s to %s without need", want.name, got.name)
	}
}

// rebootHolder checks that a client without timeouts, which sends nothing, notices an orderly move of the address. A
// standby holds it, because a primary's shutdown ends the sessions anyway.
func (a *applications) rebootHolder() {
	a.waitHealthy()
	holder := a.holder()
	if leader, _ := a.leader(); leader == holder {
		leader.show("pghactl switchover --force")
		a.waitHealthy()
	}
	a.listen("idle", a.url)
	a.expectNotification("idle", "before")
	holder.shutDown()
	a.expectNotification("idle", "after")
	a.host.show("grep error: idle.log && systemctl stop idle")
	a.check("reboot of " + holder.name)
	holder.powerOn()
}

func (a *applications) lose(lost *host) {
	a.waitHealthy()
	leader, _ := a.leader()
	step := fmt.Sprintf("loss of %s (leader %s, address on %s)", lost.name, leader.name, a.holder().name)
	// This client sends nothing, so only the proxy can end its session with a lost primary.
	other := a.hosts[(slices.Index(a.hosts, lost)+1)%len(a.hosts)]
	a.listen("idle", strings.Replace(a.url, a.vip, other.address, 1))
	a.expectNotification("idle", "before")
	lost.vanish()
	a.check(step)
	a.expectNotification("idle", "after")
	a.host.run("systemctl stop idle")

	holder := a.holder()
	lost.powerOn()
	a.waitHealthy()
	lost.waitFor("journalctl _SYSTEMD_INVOCATION_ID=$(systemctl show --value -p InvocationID pgha-vip) | "+
		"grep -cm1 'Entering BACKUP'", "1")
	a.expectHolder(holder)
}

func (a *applications) freezeProxy() {
	holder := a.holder()
	holder.run("systemctl kill --signal STOP pgha-proxy")
	holder.waitFor("ip -o address | grep -cF ' "+a.vip+"/'", "0")
	a.host.waitFor(a.sql("SELECT 1"), "1")
	holder.run("systemctl kill --signal CONT pgha-proxy")
	a.check("frozen proxy")
}

func (a *applications) refuseBadInput() {
	command := "pgha-agent init --hosts " + a.client.address + " --config /etc/pgha/new/pgha.yml --vip "
	a.client.expectRefusal(command+a.host.address, "another machine already uses this address")
	a.client.expectRefusal(command+"192.0.2.1", "not in a subnet of this host")
	a.client.expectRefusal(command+a.client.address, "it is the address of a member")
	a.hosts[0].expectRefusal("pgha-agent init --vip "+a.network.address(201), "the cluster has")
}

func (a *applications) addDNSName() {
	command := documentedIn(a.t, connectGuide, "pgha-agent init --dns-name db.example.com")
	for _, h := range a.hosts {
		if !strings.Contains(h.show(command), "app@db.example.com:5000/") {
			a.t.Error("the first string lacks the name")
		}
		h.expect(command+` -o json | grep -c '"changed": false'`, "1")
		a.expectName(h)
	}
}

// expectName connects to a host as a load balancer would.
func (a *applications) expectName(h *host) {
	a.t.Helper()
	for _, port := range []string{"5000", "5001", "6432", "6433"} {
		a.host.waitFor("export PGHOSTADDR="+h.address+"; "+a.via("db.example.com:"+port, "SELECT 1"), "1")
	}
}

// addMember uses the token from before the name was added.
func (a *applications) addMember() {
	added := a.network.addInstalled("db4")
	added.waitFor(sql("SELECT 1"), "1") // init inspects the cluster of Debian's package
	added.show(a.join + " --join")
	a.host.waitFor(a.via(added.address+":5000", "SELECT pg_is_in_recovery()"), "f")
	a.expectName(added)
	for _, h := range a.hosts {
		h.run("systemctl stop pgha-vip")
	}
	a.hosts = append(a.hosts, added)
	a.expectHolder(added)
	a.check("the address on a new member")
}
