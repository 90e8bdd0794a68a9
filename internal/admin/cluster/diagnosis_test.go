package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// scene is the observation of a cluster of pgha-agent init, in which a leads. Its methods add faults.
type scene struct{ Observation }

func newScene() *scene {
	state := &State{Scope: "main", Snapshot: dcs.Snapshot{KVs: []dcs.KV{{Key: "other"}}}}
	state.Initialize.State = election.BootstrapDone
	state.Leader = election.Leader{Present: true, Name: "a"}
	state.Sync.Leader, state.Sync.Standbys = "a", []string{"b", "c"}
	state.Config = Config{ttl: 30 * time.Second, SyncMode: "quorum", syncStrict: true, failsafe: true}
	s := &scene{Observation{State: state, Now: time.Unix(1e9, 0), Ports: map[string]Reach{}}}
	for i, name := range []string{"a", "b", "c"} {
		m := election.Member{
			Name: name, State: election.StateRunning, Role: "replica", ReplicationState: "streaming", PghaVersion: "1",
			APIURL: "https://" + name + ".example:8008/patroni", ConnURL: "postgres://" + name + ".example:5432/postgres",
		}
		if i == 0 {
			m.Role, m.ReplicationState = "primary", ""
		}
		r := Report{
			Member: name, Reachable: true, Reach: Reached, Deployment: api.DeployedByInit,
			Cluster: &api.KnownCluster{Serving: i == 0},
		}
		r.Now.Rule = "member.steady"
		r.Status.Role, r.Status.State = m.Role, m.State
		state.Members, s.Reports = append(state.Members, Member{Member: m}), append(s.Reports, r)
		s.Etcd = append(s.Etcd, dcs.StoreMember{
			ID: uint64(i + 1), Name: name, Healthy: true, Leader: i == 1,
			Endpoint: name + ".example:2379", PeerEndpoint: name + ".example:2380",
		})
		s.Ports[name+".example:5432"] = Reached
	}
	return s
}

func index(name string) int { return int(name[0] - 'a') }

func (s *scene) reports(name string, code problem.Code, service problem.Service, peer string) {
	now := &s.Reports[index(name)].Now
	now.Problems = append(now.Problems, problem.New(code, "reported").About(service, peer))
}

// agentFails makes the request to an agent fail. port is the result of a connection.
func (s *scene) agentFails(name string, port Reach) {
	s.Reports[index(name)] = Report{Member: name, Error: "failed", Reach: TimedOut}
	s.Ports[name+".example:8008"] = port
	if port == Refused {
		s.Reports[index(name)].Reach = Refused
	}
}

func (s *scene) etcdFails(name string, port Reach) {
	s.Etcd[index(name)].Healthy, s.Ports[name+".example:2379"] = false, port
	s.reports("b", problem.EtcdEndpointUnhealthy, problem.Etcd, name+".example:2379")
}

func (s *scene) off(name string) {
	s.agentFails(name, TimedOut)
	s.etcdFails(name, TimedOut)
	s.Ports[name+".example:5432"] = TimedOut
	s.reports("b", problem.PortClosed, "pgha-pooler", name+".example")
}

func (s *scene) server(name string, state election.MemberState) {
	m := &s.State.Members[index(name)]
	m.State, m.ReplicationState = state, ""
}

// expired removes the key of c.
func (s *scene) expired() {
	c := s.State.Members[2]
	s.State.Members, s.Reports = s.State.Members[:2], s.Reports[:2]
	s.Reports[0].Cluster.Members = []api.KnownMember{{Name: "c", APIURL: c.APIURL, Missing: true, MissingMS: 130_000}}
}

func (s *scene) noStore() {
	s.State.Stale = true
	s.reports("b", problem.EtcdUnreachable, "", "")
	s.reports("b", problem.DecisionBlocked, "", "")
}

func (s *scene) blocked() {
	s.State.Sync.Standbys = nil
	s.reports("a", problem.CommitsBlocked, "", "")
	s.reports("a", "pooler_stalled", "", "")
}

func (s *scene) noLeader(rule string) {
	s.State.Leader, s.State.Members[0].Role = election.Leader{}, "replica"
	s.Reports[1].Now.Rule, s.Reports[1].Now.Reason = rule, "it waits"
	s.reports("b", problem.DecisionBlocked, "", "")
}

func (s *scene) probes(interrupted string) {
	s.noLeader(ruleProbe)
	s.Reports[1].Decisions = []api.Decision{{Rule: ruleProbe}, {Rule: "an.event"}, {Rule: interrupted}}
}

func TestDiagnose_Incidents(t *testing.T) {
	for _, c := range []struct {
		name  string
		fault func(*scene)
		codes string
		first string // part of "SEVERITY: CAUSE | EFFECT | REMEDY."
	}{
		{"healthy", func(*scene) {}, "", ""},
		{"restart is over", func(s *scene) { s.reports("c", problem.PostgresRestarted, "", "") }, "", ""},
		{
			"standby off", func(s *scene) { s.off("c"); s.expired() }, "host_down",
			"warning: host c has been unreachable for more than 2m | one more failure would stop writes | start the host",
		},
		{"leader off", func(s *scene) { s.off("a") }, "host_down", "critical: host a is unreachable | a failover begins within 32s"},
		{"two hosts off", func(s *scene) { s.off("a"); s.off("c"); s.noStore() }, "host_down", "pgha-agent recover."},
		{
			"no recovery while a stopped etcd completes the majority",
			func(s *scene) { s.off("a"); s.etcdFails("c", Refused); s.noStore() },
			"host_down service_stopped", "start the host, or repair the network.",
		},
		{
			"agent stopped", func(s *scene) { s.agentFails("c", Refused); s.expired() },
			"service_stopped", "would stop writes | run on c: systemctl start pgha-agent.",
		},
		{
			"agent refuses connections", func(s *scene) { s.agentFails("c", Refused) }, "service_stopped",
			"pgha-agent refuses connections on c | one more failure would stop writes | if it is stopped, run on c: systemctl",
		},
		{
			"stand-in", func(s *scene) { s.agentFails("c", Refused); s.Reports[2].StandIn = true },
			"service_stopped", "pgha-agent is not running on c",
		},
		{"agent stopped, with an overdue lease", func(s *scene) {
			s.agentFails("c", Refused)
			s.MemberLeases = map[string]time.Duration{"c": 9 * time.Second}
		}, "service_stopped", "pgha-agent is not running on c"},
		{"standby's wrong address", func(s *scene) {
			s.agentFails("c", Refused)
			s.MemberLeases = map[string]time.Duration{"c": 29 * time.Second}
		}, "port_closed", "c.example:8008 refuses connections from this host | commands cannot reach c"},
		{
			"leader's wrong address", func(s *scene) { s.agentFails("a", Refused); s.LeaseRemaining = new(29 * time.Second) },
			"port_closed", "warning: a has just renewed its lease",
		},
		{"unknown error of an agent", func(s *scene) {
			s.agentFails("c", Reached)
			s.Reports[2].Reach, s.Reports[2].Error = Failed, "odd"
		}, "connection_failed", "could not query pgha-agent on c: odd |"},
		{"unknown error of a connection", func(s *scene) {
			s.etcdFails("c", Failed)
			s.PortErrors = map[string]string{"c.example:2379": "odd"}
		}, "connection_failed", "could not query pgha-etcd on c: odd |"},
		{"unknown error of etcd", func(s *scene) {
			s.etcdFails("c", Reached)
			s.Etcd[2].Rejected, s.Etcd[2].Error = true, "odd"
		}, "connection_failed", "could not query pgha-etcd on c: odd |"},
		{"unknown host name", func(s *scene) {
			s.off("c")
			s.PortErrors = map[string]string{"c.example:8008": "no such host"}
		}, "host_down", "host c is unreachable: no such host"},
		{"fenced server", func(s *scene) {
			s.Ports["c.example:5432"], s.Reports[2].Status.State = TimedOut, election.StateStopped
		}, "", ""},
		{"etcd damaged", func(s *scene) {
			s.etcdFails("c", Reached)
			s.Etcd[2].Damaged = &dcs.DamagedError{DataDir: "/my etcd", Cause: "odd"}
		}, "etcd_data_damaged", "run on c: mv -T --backup=numbered '/my etcd' '/my etcd.damaged'."},
		{"etcd damaged, without a majority to copy from", func(s *scene) {
			for _, name := range []string{"a", "c"} {
				s.etcdFails(name, Reached)
				s.Etcd[index(name)].Damaged = &dcs.DamagedError{DataDir: "/etcd", Cause: "odd"}
			}
			s.noStore()
		}, "etcd_data_damaged etcd_data_damaged", "docs/how-to/etcd.md."},
		{
			"agent stopped long ago", func(s *scene) { s.expired(); s.Reports[0].Cluster.Members, s.State.Sync.Standbys = nil, []string{"b"} },
			"service_stopped", "pgha-agent has not registered in the consensus store on c",
		},
		{
			"both standbys stopped", func(s *scene) { s.agentFails("b", Refused); s.agentFails("c", Refused); s.blocked() },
			"service_stopped", "all commits are blocked | if it is stopped, run on b and c: systemctl start pgha-agent.",
		},
		{
			"etcd majority stopped", func(s *scene) { s.etcdFails("a", Refused); s.etcdFails("c", Refused); s.noStore() },
			"service_stopped", "critical: pgha-etcd refuses connections on a and c",
		},
		{"a stopped minority is not why the store is lost", func(s *scene) { s.etcdFails("c", Refused); s.noStore() }, "etcd_unreachable service_stopped", ""},
		{
			"etcd keeps failing", func(s *scene) { s.etcdFails("c", Refused); s.reports("c", problem.ServiceFailing, problem.Etcd, "") },
			"service_failing", "one more failure",
		},
		{"only this client lacks the store", func(s *scene) { s.State.Stale = true }, "etcd_unreachable", "| this host cannot read"},
		{"etcd frozen", func(s *scene) { s.etcdFails("c", Reached) }, "slow_response", "pgha-etcd on c"},
		{"etcd's peer port", func(s *scene) { s.Etcd[2].NoLeader = true }, "etcd_endpoint_unhealthy", "admit port 2380 between c and"},
		{
			"address of another agent", func(s *scene) { s.agentFails("a", Refused); s.Reports[0].Misdirected = true },
			"wrong_api_address", "warning: restapi.connect_address of a leads to another agent",
		},
		{"address of a former member", func(s *scene) {
			s.agentFails("a", Refused)
			s.Reports[0].Misdirected, s.LeaseRemaining = true, new(9*time.Second)
		}, "service_stopped", "within 11s"},
		{"agent's port", func(s *scene) { s.agentFails("c", TimedOut) }, "port_closed", "admit port 8008 of c"},
		{"standby's port", func(s *scene) { s.Ports["c.example:5432"] = TimedOut }, "port_closed", "admit port 5432 of c"},
		{"slow leader", func(s *scene) { s.agentFails("a", Reached); s.LeaseRemaining = new(28 * time.Second) }, "slow_response", "warning:"},
		{"frozen leader", func(s *scene) { s.agentFails("a", Reached); s.LeaseRemaining = new(9 * time.Second) }, "slow_response", "within 11s"},
		{"primary's port", func(s *scene) {
			for _, name := range []string{"b", "c"} {
				s.server(name, election.StateRunning)
				s.reports(name, problem.PortClosed, problem.Replication, "a")
			}
			s.Ports["a.example:5432"] = TimedOut
			s.blocked()
		}, "port_closed", "all commits are blocked | check that the firewalls at both ends admit port 5432 of a"},
		{"primary's port, not yet reported", func(s *scene) { s.Ports["a.example:5432"] = TimedOut; s.blocked() }, "port_closed", "blocked"},
		{"replication password", func(s *scene) {
			for _, name := range []string{"a", "b", "c"} {
				s.server(name, election.StateRunning)
				s.reports(name, problem.LoginFailed, problem.Replication, "")
			}
			s.blocked()
		}, "login_failed", "critical: a, b, c: reported | all commits are blocked"},
		{"token rotation", func(s *scene) {
			s.reports("b", problem.LoginFailed, "", "")
			s.reports("a", rotationUnfinished, "", "")
		}, rotationUnfinished, ""},
		{"full disk", func(s *scene) {
			s.reports("c", problem.DiskFull, "", "")
			s.server("c", election.StateStartFailed)
			s.etcdFails("c", Refused)
		}, "disk_full", "one more failure"},
		{"a full disk explains nothing on another host", func(s *scene) { s.reports("b", problem.DiskFull, "", ""); s.etcdFails("c", Refused) }, "disk_full service_stopped", ""},
		{"two services of one host", func(s *scene) { s.etcdFails("c", Refused); s.reports("c", problem.ServiceStopped, "pgha-proxy", "") }, "service_stopped service_stopped", ""},
		{"unwritable repository", func(s *scene) {
			s.reports("a", problem.ArchivingFailed, "", "")
			s.reports("a", "backup_repository_unusable", problem.Repository, "")
		}, "backup_repository_unusable", ""},
		{"dumps do not explain archiving", func(s *scene) {
			s.reports("a", problem.ArchivingFailed, "", "")
			s.reports("a", "backup_repository_unusable", "", "")
		}, "archiving_failed backup_repository_unusable", ""},
		{"a booted voter has not failed to start", func(s *scene) {
			s.server("b", election.StateStopped)
			s.noLeader("freeze.freeze")
		}, "election_waiting postgres_stopped", ""},
		{"unknown code", func(s *scene) { s.off("c"); s.reports("a", "new", "", "") }, "host_down new", ""},
		{"cold boot", func(s *scene) {
			s.off("c")
			s.server("b", election.StateRunning)
			s.Reports[0].Now.Rule, s.LeaseRemaining = "member.unowned_leader_key", new(14*time.Second)
			s.Reports[0].Cluster.Serving = false
		}, "election_waiting host_down", "to expire | no member accepts writes | ."},
		{"timed wait", func(s *scene) { s.off("c"); s.noLeader("race.wait_voters") }, "election_waiting host_down", ""},
		{"votes are missing", func(s *scene) { s.off("c"); s.noLeader("freeze.wait_votes") }, "host_down", "no member accepts writes; b: it waits | start"},
		{"probe during a timed wait", func(s *scene) { s.off("c"); s.probes("race.wait_voters") }, "election_waiting host_down", ""},
		{"probe while votes are missing", func(s *scene) { s.off("c"); s.probes("race.wait_votes") }, "host_down", ""},
		{"no candidate", func(s *scene) { s.noLeader("race.not_eligible") }, "no_leader", ""},
		{"failing promotion", func(s *scene) {
			s.Reports[0].Cluster.Serving = false
			s.Reports[0].Now = api.CurrentRule{Rule: "leader.promote", Reason: "the promotion failed"}
		}, "decision_blocked", "critical: a: the promotion failed"},
		{"rewind", func(s *scene) {
			s.server("c", election.StateCreating)
			job := &s.Reports[2].Status.Pgha.Job
			job.Kind, job.Rate = "rewind", 50<<20
			job.Done, job.Total = 1<<30, 4<<30
		}, "member_busy", "rewound to the leader's timeline: 25% of 4.0 GiB at 50 MiB/s, about 61s left | one more failure would stop writes | ."},
		{"paused restore", func(s *scene) { s.server("c", election.StateRestored) }, "restore_paused", "pghactl restore abandon main."},
		{"Kubernetes", func(s *scene) { s.off("c"); s.Reports[0].Deployment = api.DeployedOnKubernetes }, "host_down", "kubectl describe pod c."},
		{"two voters", func(s *scene) { s.Etcd = s.Etcd[:2] }, "no_fault_tolerance", "run on c: pgha-agent init --join."},
		{"one separate etcd in failsafe mode", func(s *scene) {
			s.Reports[0].Deployment, s.Etcd = api.DeployedWithSystemd, []dcs.StoreMember{{ID: 1, Name: "x", Healthy: true}}
		}, "", ""},
		{"one separate etcd", func(s *scene) {
			s.Reports[0].Deployment, s.Etcd = api.DeployedWithSystemd, []dcs.StoreMember{{ID: 1, Name: "x", Healthy: true}}
			s.State.Config.failsafe = false
		}, "no_fault_tolerance", "only 1 voter | one more failure would stop writes | run etcd on three hosts."},
		{"one of five voters", func(s *scene) {
			s.Etcd = append(s.Etcd, dcs.StoreMember{ID: 4, Name: "x-witness", Healthy: true}, dcs.StoreMember{ID: 5, Name: "y-witness", Healthy: true})
			s.etcdFails("c", Refused)
		}, "service_stopped", "on c |  | if it is stopped, run"},
		{"a client's failed login explains nothing", func(s *scene) {
			for i, r := range s.Reports {
				s.Reports[i] = Report{Member: r.Member, Reach: Rejected, Error: r.Member + ": bad certificate"}
			}
			s.State.Leader, s.State.Members[0].Role = election.Leader{}, "replica"
		}, "no_leader login_failed", ""},
		{"init has run on one host", func(s *scene) {
			s.State.Stale, s.State.Leader, s.State.Members = true, election.Leader{}, s.State.Members[:1]
			s.Reports = s.Reports[:1]
			s.Reports[0].Status.Role, s.Reports[0].Cluster.Serving = "uninitialized", false
			for i, port := range []Reach{Reached, Refused, Refused} {
				s.Etcd[i].Healthy, s.Etcd[i].Rejected, s.Ports[s.Etcd[i].Endpoint] = false, port == Reached, port
			}
		}, "service_stopped", "the cluster waits for the setup of b and c"},
		{"init has run on one host, which has only the addresses of the others", func(s *scene) {
			s.State.Stale, s.State.Leader, s.State.Members = true, election.Leader{}, s.State.Members[:1]
			s.Reports = s.Reports[:1]
			s.Reports[0].Status.Role, s.Reports[0].Cluster.Serving = "uninitialized", false
			for i, port := range []Reach{Reached, Refused, Refused} {
				s.Etcd[i] = dcs.StoreMember{Endpoint: s.Etcd[i].Endpoint, Rejected: port == Reached}
				s.Ports[s.Etcd[i].Endpoint] = port
			}
		}, "service_stopped", "printed on b.example and c.example."},
		{"an agent has not registered during the bootstrap", func(s *scene) {
			s.State.Members, s.Reports = s.State.Members[:2], s.Reports[:2]
			s.State.Initialize.State = election.BootstrapRunning
		}, "bootstrap_running", ""},
		{"an agent has not registered after the bootstrap", func(s *scene) {
			s.State.Members, s.Reports = s.State.Members[:2], s.Reports[:2]
		}, "service_stopped", "pgha-agent has not registered"},
		{"the etcd of a member has not started yet", func(s *scene) {
			s.Etcd = append(s.Etcd[:2], dcs.StoreMember{ID: 3, Learner: true, PeerEndpoint: "c.example:2380"})
		}, "etcd_endpoint_unhealthy no_fault_tolerance", "etcd on c has not finished joining"},
		{"the etcd of a new host has not started yet", func(s *scene) {
			s.Etcd = append(s.Etcd, dcs.StoreMember{ID: 4, Learner: true, PeerEndpoint: "d.example:2380"})
		}, "etcd_endpoint_unhealthy", "etcd on d.example has not finished joining"},
		{"an agent's port does not stop PostgreSQL", func(s *scene) {
			s.agentFails("c", TimedOut)
			s.server("c", election.StateCrashed)
		}, "postgres_stopped port_closed", ""},
		{"no loss of commits while an agent can be started", func(s *scene) {
			s.off("a")
			s.agentFails("c", Refused)
			s.noLeader("freeze.wait_votes")
		}, "host_down service_stopped", "repair the network."},
		{"no unprotected commits while an agent can be started", func(s *scene) {
			s.agentFails("b", Refused)
			s.off("c")
			s.blocked()
		}, "host_down service_stopped", "repair the network."},
		{"no loss of commits because of a pause", func(s *scene) {
			s.off("a")
			s.noLeader("")
			s.State.Config.Pause = true
		}, "host_down paused", "while the cluster is paused | start the host, or repair the network."},
		{"isolated observer", func(s *scene) { s.off("a"); s.off("c"); s.noStore() }, "host_down", "may still accept writes"},
		{"etcd behind a load balancer", func(s *scene) {
			s.Reports[0].Deployment = api.DeployedWithSystemd
			for i, name := range []string{"x", "y", "z"} {
				s.Etcd[i] = dcs.StoreMember{ID: uint64(i + 1), Name: name, Endpoint: name + ":2379", Healthy: i == 0}
				s.Ports[name+":2379"] = TimedOut
			}
		}, "", ""},
		{"a standby is not why etcd has two voters", func(s *scene) {
			s.Etcd, s.State.Config.syncStrict = s.Etcd[:2], false
			s.server("c", election.StateRunning)
		}, "not_streaming no_fault_tolerance", ""},
		{"past crashes block no commits", func(s *scene) { s.reports("c", problem.CrashLoop, "", ""); s.blocked() }, "commits_blocked crash_loop", ""},
		{"a proxy does not stall another host's pooler", func(s *scene) {
			s.reports("c", problem.ServiceStopped, "pgha-proxy", "")
			s.reports("a", "pooler_stalled", "", "b")
		}, "pooler_stalled service_stopped", ""},
		{"source of a cascading standby", func(s *scene) {
			s.State.Members[1].Member.Tags.ReplicateFrom = "c"
			s.off("c")
			s.server("b", election.StateRunning)
		}, "host_down", ""},
		{"valid certificate", func(s *scene) {
			s.reports("c", "certificate_expiring", "", "")
			s.server("c", election.StateRunning)
		}, "not_streaming certificate_expiring", ""},
		{"expired certificate", func(s *scene) {
			s.reports("c", "certificate_expiring", "", "")
			s.Reports[2].Now.Problems[0].Severity = problem.Critical
			s.reports("c", problem.EtcdUnreachable, "", "")
			s.server("c", election.StateRunning)
		}, "certificate_expiring", ""},
		{"delayed replay", func(s *scene) {
			s.reports("c", problem.ReplayDelayed, "", "")
			s.server("c", election.StateRunning)
		}, "replay_delayed", ""},
		{"no connection slots", func(s *scene) {
			s.reports("a", problem.ConnectionsExhausted, "", "")
			s.reports("a", problem.SessionCheckFailed, "", "")
			s.reports("a", "pooler_stalled", "", "b")
		}, "connections_exhausted", ""},
		{"no connection slots on a standby", func(s *scene) {
			s.reports("c", problem.ConnectionsExhausted, "", "")
			s.reports("a", "pooler_stalled", "", "b")
		}, "pooler_stalled connections_exhausted", ""},
		{"old Patroni", func(s *scene) {
			s.State.Cluster.Members = []election.Member{{Name: "b", Version: "2.1.7"}}
			s.noLeader("race.not_eligible")
		}, "no_leader unsupported_version", ""},
		{"client behind a firewall", func(s *scene) {
			for _, name := range []string{"a", "b", "c"} {
				s.agentFails(name, TimedOut)
			}
		}, "agents_unreachable", ""},
	} {
		s := newScene()
		c.fault(s)
		var codes, texts []string
		for _, p := range Diagnose(s.Observation).Incidents {
			codes = append(codes, string(p.Code))
			texts = append(texts, fmt.Sprintf("%s: %s | %s | %s.", p.Severity, p.Cause(), p.Effect, p.Remedy))
		}
		if strings.Join(codes, " ") != c.codes || len(texts) > 0 && !strings.Contains(texts[0], c.first) {
			t.Errorf("%s: got %s, want %s with %q:\n%s", c.name, codes, c.codes, c.first, strings.Join(texts, "\n"))
		}
	}
}

func TestDiagnose_ManualPromotionComesBeforeResume(t *testing.T) {
	s := newScene()
	s.State.Config.Pause, s.State.Leader = true, election.Leader{}
	s.State.Members[0].State, s.State.Members[1].Role = election.StateStopped, "primary"
	s.Reports[1].Now.Rule = "pause.primary_without_key"
	if first := Diagnose(s.Observation).Incidents[0]; first.Code != problem.PrimaryWithoutLeaderKey || first.Decision == nil {
		t.Errorf("the first incident is %+v", first)
	}
}

func TestDiagnose_Headline(t *testing.T) {
	for _, c := range []struct {
		fault       func(*scene)
		text, state string
		severity    problem.Severity
	}{
		{func(*scene) {}, "a accepts writes", "running", problem.Info},
		{func(s *scene) { s.reports("a", problem.FailsafeActive, "", "") }, "a accepts writes in failsafe mode", "running", problem.Warning},
		{func(s *scene) { s.off("a") }, "leader a is not responding", "not responding, failover in at most 7 s", problem.Critical},
		{
			func(s *scene) { s.off("a"); s.State.Members[1].ReceiveLSN, s.State.Members[1].ReplayLSN = 3<<30, 1<<30 },
			"leader a is not responding", "not responding, failover in at most 7 s plus replay", problem.Critical,
		},
		{func(s *scene) { s.off("a"); s.State.Config.Pause = true }, "leader a is not responding", "not responding", problem.Critical},
		{func(s *scene) { s.off("a"); s.off("b"); s.off("c") }, "leader a is not responding", "not responding", problem.Critical},
		{
			func(s *scene) { s.off("a"); s.off("b"); s.off("c"); s.LeaseRemaining = new(29 * time.Second) },
			"a is the leader according to the consensus store", "running", problem.Warning,
		},
		{func(s *scene) { s.Reports[0].Cluster.Serving = false }, noWrites, "running", problem.Critical},
		{func(s *scene) { s.Reports[0].Now.NoWrites = true }, noWrites, "takes no writes", problem.Critical},
		{
			func(s *scene) { s.noLeader(""); s.Reports[2].Cluster.OutageMS = 12_300 },
			"no member has accepted writes for 12s", "running", problem.Critical,
		},
	} {
		s := newScene()
		s.LeaseRemaining = new(5 * time.Second)
		c.fault(s)
		v := Diagnose(s.Observation)
		h := v.Headline
		if h.Text != c.text || h.Severity != c.severity || h.Writable == (h.Severity == problem.Critical) || v.Members[0].State != c.state {
			t.Errorf("got %+v and %q, want %q and %q", h, v.Members[0].State, c.text, c.state)
		}
	}
}

// Whatever the agents report, a problem is shown or is the symptom of an incident that is at least as severe.
func TestDiagnose_HidesNoProblem(t *testing.T) {
	codes := append(DiagnosedCodes(), problem.ServiceStopped, problem.ServiceFailing, problem.PortClosed, problem.LoginFailed)
	slices.Sort(codes)
	services := []problem.Service{"", "", problem.Agent, problem.Etcd, problem.Replication, "pgha-proxy"}
	member := rapid.SampledFrom([]string{"a", "b", "c"})
	rapid.Check(t, func(t *rapid.T) {
		s := newScene()
		for range rapid.IntRange(1, 8).Draw(t, "problems") {
			s.reports(member.Draw(t, "member"), rapid.SampledFrom(codes).Draw(t, "code"),
				rapid.SampledFrom(services).Draw(t, "service"), rapid.SampledFrom([]string{"", "", "a", "c"}).Draw(t, "peer"))
		}
		for _, name := range rapid.SliceOfN(member, 0, 2).Draw(t, "off") {
			s.off(name)
		}
		s.State.Stale = rapid.Bool().Draw(t, "stale")
		v := Diagnose(s.Observation)
		for _, p := range v.Problems {
			if !slices.ContainsFunc(v.Incidents, func(i Problem) bool {
				return (i.Code == p.Code || slices.Contains(i.Symptoms, p.Code)) && i.Severity.Rank() <= p.Severity.Rank()
			}) {
				t.Fatalf("%#v is hidden by %+v", p, v.Incidents)
			}
		}
	})
}

func TestElectionRules_Exist(t *testing.T) {
	for _, id := range append(electionRules, ruleUnownedKey) {
		if !slices.ContainsFunc(election.Rules(), func(r election.RuleDoc) bool { return string(r.ID) == id }) {
			t.Errorf("there is no rule %s", id)
		}
	}
}
