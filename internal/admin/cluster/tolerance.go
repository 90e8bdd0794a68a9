package cluster

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
)

const joinCommand = "pgha-agent init --token - --join"

// IsWitness reports whether the name of an etcd member marks it as a witness, whose host has no PostgreSQL.
func IsWitness(name string) bool { return strings.HasSuffix("-"+name, "-witness") }

// AddFaultTolerance adds one problem if the cluster accepts writes, but one more failure would stop them. It must follow
// AddLive. The problem replaces the agents' reports about the etcd members that it names.
func (v *View) AddFaultTolerance() {
	alone := len(v.Members) == 1 && len(v.Missing) == 0 && len(v.Etcd) <= 1
	if !v.Headline.Writable || v.FromAgents || alone {
		return
	}
	var causes []string
	cause, remedy, down := v.etcdTolerance()
	if cause != "" {
		causes = append(causes, cause)
	}
	if name := v.onlyStandby(); name != "" {
		causes = append(causes, "strict mode has only the standby "+name)
		if len(v.Members)+len(v.Missing) > 2 {
			remedy = cmp.Or(remedy, "wait until another standby streams, or replace its host with "+joinCommand)
		}
		remedy = cmp.Or(remedy, "add a standby with "+joinCommand+", or run pghactl edit-config "+v.Cluster+
			" -s synchronous_mode_strict=false")
	}
	if len(causes) == 0 {
		return
	}
	v.Problems = slices.DeleteFunc(v.Problems, func(p Problem) bool {
		return p.Code == problem.EtcdEndpointUnhealthy && p.Fields["unreachable_servers"] > 0 && len(down) > 0
	})
	i := slices.IndexFunc(v.Problems, func(p Problem) bool { return p.Severity != problem.Critical })
	if i < 0 {
		i = len(v.Problems)
	}
	v.Problems = slices.Insert(v.Problems, i, Problem{Problem: problem.New(problem.NoFaultTolerance,
		"one more failure would stop writes: %s", strings.Join(causes, "; ")).WithRemedy("%s", remedy)})
}

// runsOn reports whether an etcd member is on the host of a PostgreSQL member.
func runsOn(e dcs.StoreMember, m MemberView) bool {
	host, _, _ := net.SplitHostPort(e.Endpoint)
	return e.Name == m.Name || host != "" && host == m.Host
}

// etcdTolerance returns why the loss of one voter would stop writes, the remedy, and the voters that are down. The
// cause is empty if writes would continue.
func (v *View) etcdTolerance() (cause, remedy string, down []dcs.StoreMember) {
	voters, shared := 0, false
	var names []string
	for _, e := range v.Etcd {
		if e.Learner || e.ID == 0 {
			continue
		}
		if voters++; !e.Healthy {
			down, names = append(down, e), append(names, cmp.Or(e.Name, e.Endpoint, "one that never started"))
		} else if slices.ContainsFunc(v.Members, func(m MemberView) bool { return runsOn(e, m) }) {
			shared = true
		}
	}
	// Failsafe mode keeps the primary without etcd, but only while all members respond. It does not help if a member is
	// lost together with the voter. A paused cluster never demotes its primary.
	if voters == 0 || voters-len(down)-1 > voters/2 || v.Source.Config.failsafe && !shared || v.Pause {
		return "", "", nil
	}
	embedded := shared && v.Source.Expected() == nil
	if len(down) > 0 {
		list := strings.Join(names, ", ")
		cause = fmt.Sprintf("only %d of %d etcd voters respond", voters-len(down), voters)
		if remedy = "start etcd on " + list; embedded {
			command := joinCommand
			if IsWitness(list) {
				command += " --witness"
			}
			remedy += "; if the host is lost, run " + command + " on a new one"
		}
		return cause, remedy, down
	}
	cause = "etcd has only " + plural(voters, "voter")
	if !embedded {
		return cause, "run etcd on three hosts", nil
	}
	for _, m := range v.Members {
		if !m.NotResponding && !slices.ContainsFunc(v.Etcd, func(e dcs.StoreMember) bool { return runsOn(e, m) }) {
			return cause, "make " + m.Name + " a voter: run pgha-agent init --join on its host", nil
		}
	}
	return cause, "add a host: run " + joinCommand + " there", nil
}

// onlyStandby returns the name of the standby without which commits would block, or "".
func (v *View) onlyStandby() string {
	if !v.Source.Config.StrictSync() {
		return ""
	}
	var names []string
	for _, view := range v.Members {
		m, _ := v.Source.Find(view.Name)
		if !view.NotResponding && !v.Source.IsLeader(m) && m.ReplicationState == "streaming" && !m.Member.Tags.NoSync {
			names = append(names, m.Name)
		}
	}
	if len(names) != 1 {
		return ""
	}
	return names[0]
}
