//go:build image

package packaging

import (
	"fmt"
	"strings"
)

// Each fault checks without pgha that it has taken effect, and returns the incident that pghactl list must show.

const (
	units  = "pgha-etcd pgha-agent pgha-proxy pgha-pooler pgha-pooler-read pgha-vip pgha-backup"
	filler = "/var/lib/pgha/filler"
)

func namesOf(hosts []*host) (names []string) {
	for _, h := range hosts {
		names = append(names, h.name)
	}
	return names
}

// expectNoReply checks that a connection to a port of target is neither accepted nor refused.
func (h *host) expectNoReply(target *host, port string) {
	h.t.Helper()
	h.expect(fmt.Sprintf("timeout 0.5 bash -c ': </dev/tcp/%s/%s'; echo $?", target.address, port), "124")
}

func (s *scene) onFailure(h *host, command string) { s.undo = append(s.undo, step{h, command}) }

// powerOff cuts the power of the hosts at about the same time.
func (s *scene) powerOff(hosts ...*host) cause {
	for _, h := range hosts {
		h.run("ip link set eth0 down")
	}
	for _, h := range hosts {
		mustPodman(s.t, "kill", h.container())
		mustPodman(s.t, "wait", h.container())
	}
	return because("host_down", namesOf(hosts)...)
}

func (s *scene) boot(hosts ...*host) {
	for _, h := range hosts {
		mustPodman(s.t, "start", h.container())
	}
}

func (s *scene) stop(unit string, hosts ...*host) cause {
	for _, h := range hosts {
		if unit == "pgha-etcd" { // it would delay a stop that costs the majority
			h.run("systemctl stop --no-block pgha-etcd; systemctl kill --kill-who=main --signal=INT pgha-etcd; true")
		}
		h.expect("systemctl stop "+unit+"; systemctl show --value -p MainPID "+unit, "0")
	}
	return because("service_stopped", append(namesOf(hosts), unit+" ")...)
}

func (s *scene) freeze(unit string, h *host) cause {
	h.run("systemctl kill --signal=STOP " + unit)
	h.waitFor("ps -o state= -p $(systemctl show --value -p MainPID "+unit+")", "T")
	return because("slow_response", h.name, unit)
}

// damageEtcd overwrites the beginning of the database file of an etcd member.
func (s *scene) damageEtcd(h *host) cause {
	const data = "/var/lib/pgha/etcd/etcd"
	s.onFailure(h, "pgha-agent etcd-ready /etc/pgha/pgha.yml || rm -r "+data)
	s.stop("pgha-etcd", h)
	h.run("dd if=/dev/zero of=" + data + "/member/snap/db bs=16k count=1 conv=notrunc && systemctl start pgha-etcd")
	return because("etcd_data_damaged", h.name)
}

// takePort gives the port of a service to another program.
func (s *scene) takePort(unit string, h *host, port string) cause {
	s.onFailure(h, "systemctl stop occupant")
	s.stop(unit, h)
	h.run("systemd-run --collect --unit occupant python3 -m http.server --directory /srv " + port)
	h.waitFor("ss -Hltnp sport = "+port+" | grep -c python", "1")
	h.run("systemctl start --no-block " + unit)
	h.waitFor("journalctl --since -10s -u "+unit+" | grep -cim1 'in use'", "1")
	return because("service_failing", h.name, port)
}

// closePort makes the firewall of h drop all packets to one of its ports.
func (s *scene) closePort(h *host, port string) cause {
	h.run("iptables -A INPUT -i eth0 -d " + h.address + " -p tcp --dport " + port + " -j DROP")
	s.client.expectNoReply(h, port)
	return because("port_closed", h.name, port)
}

// closeOutgoing makes the firewall of h drop its packets to a port of target.
func (s *scene) closeOutgoing(h, target *host, port string) cause {
	h.run("iptables -A OUTPUT -d " + target.address + " -p tcp --dport " + port + " -j DROP")
	h.expectNoReply(target, port)
	return because("port_closed", h.name, target.name, port)
}

func (s *scene) fillDisk(h *host) cause {
	h.run("install -o nobody /dev/null " + filler + "; fallocate -l 20G " + filler + "; cat /dev/zero >>" + filler + "; true")
	s.primary.run(sql("CREATE TABLE big AS SELECT generate_series(1, 200000); DROP TABLE big"))
	h.waitFor("df --output=pcent "+filler+" | tail -n 1", "100%")
	return because("disk_full", h.name)
}

func (s *scene) changeReplicationPassword() cause {
	h := s.primary
	old := h.run(sql("SELECT rolpassword FROM pg_authid WHERE rolname = 'replicator'"))
	restore := sql("SET synchronous_commit = local; ALTER ROLE replicator PASSWORD '" + old + "'")
	s.onFailure(h, strings.ReplaceAll(restore, "$", `\$`))
	h.run(sql("ALTER ROLE replicator PASSWORD 'other'"))
	h.run(sql("SELECT pg_terminate_backend(pid) FROM pg_stat_replication"))
	h.waitFor(sql("SELECT count(*) FROM pg_stat_replication"), "0")
	return because("login_failed", "password", "replicator")
}

func (s *scene) pause() cause {
	s.onFailure(s.console, "pghactl resume")
	s.console.run("pghactl pause --wait")
	return because("paused")
}

func (s *scene) changeStaticParameter() cause {
	s.onFailure(s.console, "pghactl restart --rolling --pending --force")
	s.console.run("pghactl edit-config --force -p max_files_per_process=900")
	for _, h := range s.hosts {
		h.waitFor(sql("SELECT name FROM pg_settings WHERE pending_restart"), "max_files_per_process")
	}
	return because("pending_restart", "max_files_per_process")
}

// setInvalidParameter edits a file, because pghactl edit-config and ALTER SYSTEM refuse the value.
func (s *scene) setInvalidParameter() cause {
	h := s.primary
	fileAndReload := s.dataDir() + "/postgresql.auto.conf && " + sql("SELECT pg_reload_conf()")
	s.onFailure(h, "sed -i /^work_mem/d "+fileAndReload)
	h.run("echo 'work_mem = 64mb' >>" + fileAndReload)
	h.expect(sql("SELECT name FROM pg_file_settings WHERE error IS NOT NULL"), "work_mem")
	return because("parameter_rejected", h.name, "work_mem")
}

func (s *scene) pauseReplay(h *host) cause {
	s.onFailure(h, sql("SELECT pg_wal_replay_resume()"))
	h.run(sql("SELECT pg_wal_replay_pause()"))
	h.waitFor(sql("SELECT pg_get_wal_replay_pause_state()"), "paused")
	return because("replay_paused", h.name)
}

func (s *scene) makeReadOnly() cause {
	h, reload := s.primary, " && "+sql("SELECT pg_reload_conf()")
	s.onFailure(h, sql("ALTER SYSTEM RESET default_transaction_read_only")+reload)
	h.run(sql("ALTER SYSTEM SET default_transaction_read_only = on") + reload)
	s.client.waitForText(s.query("INSERT INTO writes DEFAULT VALUES"), "read-only transaction")
	return because("read_only_default", h.name)
}

// leakConnections opens idle sessions of the application until the primary refuses more. The refused clients keep
// trying, because the fault would otherwise end as soon as a pooler closes an unused server connection.
func (s *scene) leakConnections() cause {
	s.onFailure(s.client, "systemctl stop leak")
	direct := strings.ReplaceAll(s.psql, ":6432", ":5000")
	s.client.writeFile("leak.sh", fmt.Sprintf(
		"PATH=/usr/lib/postgresql/%s/bin:$PATH; exec 3< <(sleep 600); "+
			"for i in $(seq %s); do until %s <&3; do sleep 3; done & sleep 0.03; done; wait",
		s.major, s.primary.run(sql("SHOW max_connections")), direct))
	s.client.run("systemd-run --collect --unit leak bash /root/leak.sh")
	s.client.waitForText(direct+" -c ''", "connection slots are reserved")
	return because("connections_exhausted", s.primary.name)
}

func (s *scene) protectRepository() cause {
	h := s.primary
	s.onFailure(h, "chown -R postgres: "+sharedDir)
	h.run("chown -R root " + sharedDir + " && " + sql("SELECT pg_switch_wal()"))
	h.waitFor(sql("SELECT last_failed_time > last_archived_time OR failed_count > archived_count FROM pg_stat_archiver"), "t")
	return because("backup_repository_unusable", sharedDir)
}

func (s *scene) forgetRestore() cause {
	h := s.console
	s.onFailure(h, "pghactl restore abandon --force")
	target := h.run(sql("SELECT now()"))
	s.writer.progress()
	h.show("pghactl restore --force --to-time '" + target + "'")
	s.primary.waitFor(sql("SELECT count(*) FROM pg_stat_replication"), "1")
	return because("restore_paused")
}

// throttle limits the bandwidth of the hosts until the result is called, so that copying from them takes a while.
func throttle(hosts ...*host) (end func()) {
	for _, h := range hosts {
		h.run("tc qdisc add dev eth0 root tbf rate 16mbit burst 128k latency 20ms")
	}
	return func() {
		for _, h := range hosts {
			h.run("tc qdisc del dev eth0 root")
		}
	}
}
