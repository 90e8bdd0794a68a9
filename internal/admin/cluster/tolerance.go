package cluster

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/problem"
)

const joinCommand = "pgha-agent init --join --token -"

// IsWitness reports whether the name of an etcd member marks it as a witness, whose host has no PostgreSQL.
func IsWitness(name string) bool { return strings.HasSuffix("-"+name, "-witness") }

// inTolerance adds a problem if the cluster accepts writes, but one more failure would stop them.
func (d *diagnosis) inTolerance() {
	v := d.view
	if !v.Headline.Writable || v.FromAgents || len(d.hosts) == 1 || d.Reports == nil {
		return
	}
	cause, remedy := d.etcdTolerance()
	var shows parts
	if cause != "" {
		shows = voters
	}
	if name := d.onlyStandby(); name != "" {
		shows |= standbys
		cause = strings.TrimPrefix(cause+"; strict mode has only the standby "+name, "; ")
		remedy = cmp.Or(remedy, "add a standby")
	}
	if cause != "" {
		d.dependencies[problem.NoFaultTolerance] = dependency{shows: shows}
		d.add("", problem.New(problem.NoFaultTolerance, "%s", cause).
			WithEffect("one more failure would stop writes").WithRemedy("%s", remedy))
	}
}

// etcdTolerance returns why the loss of one voter would stop writes, and the remedy. The cause is empty if writes would
// continue.
func (d *diagnosis) etcdTolerance() (cause, remedy string) {
	var all, working int
	shared := false
	remedy = "add a host, and run there: " + joinCommand
	for _, h := range d.hosts {
		m, _ := d.State.Find(h.Name)
		switch e := h.Etcd; {
		case e == nil && d.State.Auxiliary(m): // init gives it no etcd
		case e == nil, e.Learner && e.Name == "": // a server has no name until it starts
			remedy = "to add a voter, run on " + h.Name + ": pgha-agent init --join"
		case !e.Learner && e.ID != 0:
			all++
			if e.Healthy && !e.NoLeader {
				working++
				shared = shared || !h.etcdOnly
			}
		}
	}
	if d.deployment != api.DeployedByInit {
		remedy = "run etcd on three hosts"
	}
	// Failsafe mode keeps the primary without etcd, but only while all members respond. It does not help if a member is
	// lost together with the voter. A paused cluster never demotes its primary.
	switch {
	case all == 0 || working-1 > all/2 || d.State.Config.failsafe && !shared || d.view.Pause:
		return "", ""
	case working < all:
		return fmt.Sprintf("only %d of %d etcd voters respond", working, all), "start the others"
	default:
		return "etcd has only " + plural(all, "voter"), remedy
	}
}

// onlyStandby returns the name of the standby without which commits would block, or "".
func (d *diagnosis) onlyStandby() string {
	if !d.State.Config.StrictSync() {
		return ""
	}
	var names []string
	for _, m := range d.State.Members {
		if !d.stopped(m.Name) && !d.State.IsLeader(m) && m.ReplicationState == "streaming" && !m.Member.Tags.NoSync {
			names = append(names, m.Name)
		}
	}
	if len(names) != 1 {
		return ""
	}
	return names[0]
}
