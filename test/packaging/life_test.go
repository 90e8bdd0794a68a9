//go:build image

package packaging

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

var selectedEvents = flag.String("events", "", "run only these events of TestPackage_Life, separated by commas")

// life is the cluster of the quick start, under a writer on a host of its own. An event keeps hosts and join up to date.
type life struct {
	*cluster
	network *network
	client  *host
	writer  *writer
	output  string // of init on the first host
}

// event is something that happens to a cluster, handled with the commands of its guide.
type event struct {
	name string
	run  func(*life)
}

// events returns the events in the order in which they happen. Each one also works on a new cluster.
func events() []event {
	return []event{
		{"start", (*life).cutPower},

		{"reboot", (*life).rebootWithoutStandby},

		{"edit-hba", (*life).editHBA},

		{"report", (*life).writeReport},

		{"incidents", (*life).causeIncidents},

		{"repair", (*life).repairFiles},

		{"move", (*life).moveHost},

		{"replace-host", (*life).replaceHost},

		{"passive-members", (*life).addPassiveMembers},

		{"staging-copy", (*life).makeStagingCopy},

		{"second-site", (*life).useSecondSite},

		{"rotate-token", (*life).rotateToken},

		{"lose-two", (*life).loseTwo},

		{"lose-all", (*life).loseAll},

		{"witness", (*life).useWitness},

		{"remove", (*life).removePgha},

		{"adopt", (*life).adopt},
		{"adopt-patroni", (*life).adoptPatroni},
	}
}

func TestPackage_Life(t *testing.T) {
	selected := events()
	if *selectedEvents != "" {
		names := strings.Split(*selectedEvents, ",")
		selected = slices.DeleteFunc(selected, func(e event) bool { return !slices.Contains(names, e.name) })
		if len(selected) != len(names) {
			t.Fatalf("-events %q names an unknown event", *selectedEvents)
		}
	}
	var l *life
	if strings.HasPrefix(selected[0].name, "adopt") { // these bring their own servers
		l = startClientOnly(t)
	} else {
		l = startLife(t, "--encrypt-backups")
	}
	for _, e := range selected {
		start := time.Now()
		e.run(l)
		t.Logf("event %s took %.0f s", e.name, time.Since(start).Seconds())
	}
}

// startLife follows the quick start, with further flags for init.
func startLife(t *testing.T, flags string) *life {
	t.Helper()
	return newNetwork(t).startLife(flags)
}

func (n *network) startLife(flags string) *life {
	t := n.t
	t.Helper()
	hosts := []*host{n.addInstalled("db1"), n.addInstalled("db2"), n.addInstalled("db3")}
	l := &life{cluster: &cluster{t: t, hosts: hosts}, network: n, client: n.addInstalled("app")}
	l.client.run("systemctl disable --now postgresql pgbouncer haproxy")
	l.major = hosts[0].run("ls /usr/lib/postgresql")
	command := documented(t, "pgha-agent init --hosts 198.51.100.11,198.51.100.12,198.51.100.13 --pooler --backup "+sharedDir)
	l.output = hosts[0].show(strings.ReplaceAll(command+" "+flags, "198.51.100.", n.subnet))
	l.join, l.psql = l.printedJoin(l.output), l.printedPsql(hosts[0].run("pgha-agent init"))
	for _, h := range hosts[1:] {
		h.run(l.join)
	}
	l.client.writeFile("/etc/pgha/ca.crt", hosts[0].run("cat /etc/pgha/ca.crt"))
	l.waitHealthy()
	l.writer = startWriter(l.client, l.cluster)
	return l
}

// waitHealthy waits until all hosts stream, vote and pool.
func (l *life) waitHealthy() {
	l.t.Helper()
	h, n := l.hosts[0], len(l.hosts)
	h.waitFor(countQuorumStandbys, fmt.Sprint(n-1))
	h.waitFor(`pghactl list -o json | grep -c '"state": "streaming"'`, fmt.Sprint(n-1))
	h.waitFor("pghactl list | grep -v learner | grep -c '^etcd: 3 of 3'", "1")
	l.waitForPoolers(h, n)
}

// leader returns the host of the primary, and the others.
func (l *life) leader() (*host, []*host) {
	l.t.Helper()
	for i, h := range l.hosts {
		if out, _ := h.try(sql("SELECT pg_is_in_recovery()")); out == "f" {
			return h, slices.Delete(slices.Clone(l.hosts), i, i+1)
		}
	}
	l.t.Fatal("no host has a primary")
	return nil, nil
}

// cutPower checks that writes continue without the leader's host, and then switches it on again.
func (l *life) cutPower() {
	l.t.Helper()
	l.waitHealthy()
	lost, _ := l.leader()
	l.cutPowerOf(lost)
}

func (l *life) cutPowerOf(lost *host) {
	l.t.Helper()
	lost.vanish()
	l.writer.finishStep("power cut of " + lost.name)
	lost.powerOn()
	l.waitHealthy()
}

// rebootWithoutStandby reboots the leader's host while a standby is down, so that only its return restores writes.
func (l *life) rebootWithoutStandby() {
	leader, standbys := l.leader()
	standbys[0].vanish()
	leader.waitFor("pghactl store get failsafe | grep -c "+standbys[0].name, "0")
	l.writer.finishStep("power cut of " + standbys[0].name)
	// The journal of a container does not survive a boot. This unit stops after those of pgha, and saves it.
	leader.run(`systemd-run --remain-after-exit -p Before=pgha-etcd.service -p Before=pgha-agent.service \
		-p ExecStop="/bin/sh -c 'journalctl --sync; journalctl --since @$(date +%s) >$PWD/shutdown.log'" true`)
	leader.shutDown()
	leader.powerOn()
	l.writer.finishStep("reboot of " + leader.name)
	leader.expect("grep -cm1 'paused the poolers' shutdown.log", "1")
	leader.expect("grep -cm1 'Stopped pgha-etcd' shutdown.log", "1")
	leader.expect("grep -c -e 'delaying etcd shutdown' -e 'expires at pause_timeout' shutdown.log", "0")
	standbys[0].powerOn()
	l.waitHealthy()
}
