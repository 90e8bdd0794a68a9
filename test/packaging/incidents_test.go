//go:build image

package packaging

import (
	"strings"
	"testing"
	"time"
)

// incident stages faults, and resolves them only by following the advice of pghactl list.
type incident struct {
	name string
	run  func(*scene)
}

// incidents returns the incidents in the order in which they are staged. Each one also works on a new cluster.
func incidents() []incident {
	return []incident{
		{"standby_off", func(s *scene) { s.resolve(s.powerOff(s.standby)) }},
		{"primary_off", (*scene).losePrimary},
		{"two_hosts_off", func(s *scene) { s.resolve(s.powerOff(s.primary, s.standby)) }},
		{"boot_without_standby", (*scene).bootWithoutStandby},

		{"agent_stopped", func(s *scene) { s.resolve(s.stop("pgha-agent", s.standby)) }},
		{"two_agents_stopped", func(s *scene) {
			s.console = s.primary
			s.resolve(s.stop("pgha-agent", s.standby, s.other))
		}},
		{"etcd_stopped", func(s *scene) { s.resolve(s.stop("pgha-etcd", s.standby)) }},
		{"two_etcds_stopped", func(s *scene) { s.resolve(s.stop("pgha-etcd", s.primary, s.standby)) }},
		{"proxy_stopped", func(s *scene) { s.resolve(s.stop("pgha-proxy", s.standby)) }},
		{"pooler_stopped", func(s *scene) { s.resolve(s.stop("pgha-pooler", s.primary)) }},
		{"read_pooler_stopped", func(s *scene) { s.resolve(s.stop("pgha-pooler-read", s.standby)) }},
		{"vip_stopped", func(s *scene) { s.resolve(s.stop("pgha-vip", s.standby)) }},
		{"backup_worker_stopped", func(s *scene) { s.resolve(s.stop("pgha-backup", s.primary)) }},

		{"proxy_failing", func(s *scene) { s.resolve(s.takePort("pgha-proxy", s.standby, "5000")) }},
		{"agent_failing", func(s *scene) { s.resolve(s.takePort("pgha-agent", s.standby, "8008")) }},
		{"etcd_damaged", func(s *scene) { s.resolve(s.damageEtcd(s.standby)) }},
		{"etcd_frozen", func(s *scene) { s.resolve(s.freeze("pgha-etcd", s.standby)) }},
		{"pooler_frozen", func(s *scene) { s.resolve(s.freeze("pgha-pooler", s.standby)) }},

		{"port_5432_from_standby", func(s *scene) { s.resolve(s.closeOutgoing(s.standby, s.primary, "5432")) }},
		{"port_5432_of_primary", func(s *scene) { s.resolve(s.closePort(s.primary, "5432")) }},
		{"port_8008", func(s *scene) { s.resolve(s.closePort(s.standby, "8008")) }},
		{"port_2379", func(s *scene) { s.resolve(s.closePort(s.standby, "2379")) }},
		{"port_2380", (*scene).isolateEtcd},
		{"port_5000", func(s *scene) { s.resolve(s.closePort(s.standby, "5000")) }},
		{"port_6432", func(s *scene) { s.resolve(s.closePort(s.standby, "6432")) }},

		{"replication_password", func(s *scene) { s.resolve(s.changeReplicationPassword()) }},
		{"disk_full", func(s *scene) { s.resolve(s.fillDisk(s.standby)) }},
		{"pending_restart", func(s *scene) { s.resolve(s.changeStaticParameter()) }},
		{"parameter_rejected", func(s *scene) { s.resolve(s.setInvalidParameter()) }},
		{"read_only", func(s *scene) { s.resolve(s.makeReadOnly()) }},
		{"connections_exhausted", func(s *scene) { s.resolve(s.leakConnections()) }},
		{"repository_unwritable", func(s *scene) { s.resolve(s.protectRepository()) }},
		{"restore_paused", func(s *scene) { s.resolve(s.forgetRestore()) }},
		{"clone", (*scene).cloneStandby},

		{"host_off_and_proxy_stopped", func(s *scene) { s.resolve(s.powerOff(s.standby), s.stop("pgha-proxy", s.primary)) }},
		{"agent_and_etcd_stopped", func(s *scene) {
			s.resolve(s.stop("pgha-agent", s.standby), s.stop("pgha-etcd", s.other))
		}},
		{"disk_full_and_pooler_stopped", func(s *scene) { s.resolve(s.fillDisk(s.standby), s.stop("pgha-pooler", s.standby)) }},
		{"paused_and_replay_paused", func(s *scene) { s.resolve(s.pauseReplay(s.standby), s.pause()) }},
		{"password_and_port_2379", func(s *scene) {
			s.resolve(s.changeReplicationPassword(), s.closePort(s.standby, "2379"))
		}},

		{"busy_with_100_databases", (*scene).runBusy},
	}
}

// TestPackage_Incidents checks that pghactl list names exactly the causes of each incident, and that its advice works.
func TestPackage_Incidents(t *testing.T) {
	var l *life
	for _, incident := range incidents() {
		if l == nil {
			n := newNetwork(t)
			n.ownDisks = true
			l = n.startLife("--vip 198.51.100.200")
			(&production{cluster: l.cluster}).waitForBackup()
		}
		s := &scene{life: l, console: l.hosts[0], start: time.Now()}
		passed := t.Run(incident.name, func(t *testing.T) {
			l.reportTo(t)
			s.await(0)
			primary, standbys := l.leader()
			s.primary, s.standby, s.other = primary, standbys[0], standbys[1]
			s.console = s.other
			incident.run(s)
			s.expectRecovery()
		})
		l.reportTo(t)
		if !passed && !s.repair() {
			s.powerOff(l.network.hosts...)
			l = nil
		}
	}
}

// losePrimary cuts the power of a primary that has WAL which no standby has, so that it must be rewound.
func (s *scene) losePrimary() {
	s.primary.run("ip link set eth0 down; " + sql("SET synchronous_commit = local; CREATE TABLE unsent ()"))
	down := s.powerOff(s.primary)
	s.writer.progress()
	end := throttle(s.standby, s.other)
	s.resolve(down)
	s.watch(because("member_busy", s.primary.name, "rewound"))
	end()
}

func (s *scene) bootWithoutStandby() {
	s.powerOff(s.primary, s.other, s.standby)
	s.boot(s.primary, s.other)
	down := because("host_down", s.standby.name)
	s.watch(because("election_waiting"), down)
	s.writer.progress()
	s.resolve(down)
}

// isolateEtcd closes the port in both directions, because etcd's members can use a connection that either has opened.
func (s *scene) isolateEtcd() {
	s.closeOutgoing(s.standby, s.primary, "2380")
	s.closeOutgoing(s.standby, s.other, "2380")
	s.closePort(s.standby, "2380")
	s.resolve(because("etcd_endpoint_unhealthy", s.standby.name, "no contact"))
}

func (s *scene) cloneStandby() {
	end := throttle(s.primary, s.other)
	s.console.run("pghactl reinit --force --from-leader " + s.standby.name)
	s.standby.waitFor("pgrep -x pg_basebackup | grep -cm1 .", "1")
	s.watch(because("member_busy", s.standby.name, "cloned", "% of", "left"))
	end()
}

// runBusy checks that nothing is listed while pgbench saturates a healthy cluster.
func (s *scene) runBusy() {
	s.primary.run("cd /; seq -f tenant%g 100 | runuser -u postgres -- xargs -n 1 -P 10 createdb -T template0 -S file_copy")
	for _, h := range s.hosts {
		h.waitFor(sql("SELECT count(*) FROM pg_database WHERE datname LIKE 'tenant%'"), "100")
	}
	pgbench := func(flags string) string { return strings.Replace(s.psql, " psql ", " pgbench "+flags+" ", 1) }
	s.client.run(pgbench("-i -s 2"))
	done := make(chan error, 1)
	go func() {
		_, err := s.client.try(pgbench("-N -c 16 -T 20"))
		done <- err
	}()
	for {
		out, incidents := s.list()
		if len(incidents) > 0 {
			s.t.Errorf("a healthy cluster has incidents: %v", incidents)
		}
		select {
		case err := <-done:
			if err != nil {
				s.t.Error(err)
			}
			s.save(out)
			return
		case <-time.After(time.Second):
		}
	}
}
