package cluster

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
)

// Observation is what a client found out about a cluster at one time. Only State is required.
type Observation struct {
	State     *State
	Namespace string
	Now       time.Time
	// Reports has an entry for each agent that was queried.
	Reports []Report
	Etcd    []dcs.StoreMember
	// Ports holds the results of TCP connections, by HOST:PORT, and PortErrors the errors that Ports does not describe.
	Ports      map[string]Reach
	PortErrors map[string]string
	// LeaseRemaining is the time until the leader's lease expires, in whole seconds, or nil if it was not read.
	LeaseRemaining *time.Duration
	// MemberLeases has that time for the other members whose agents refuse connections, by name.
	MemberLeases map[string]time.Duration
}

// Diagnose returns the status of a cluster with its problems, and reduces those to incidents. An incident is a problem
// that no other problem explains. The result only explains: no decision of an agent depends on it.
func Diagnose(o Observation) *View {
	d := newDiagnosis(o)
	v := d.view
	if o.Reports != nil && o.State.WithoutStore() {
		v.FromAgents = true
		v.Synchronous = "unknown"
		d.inLostStore()
	} else {
		v.Problems = append(v.Problems, Problems(d.State)...)
	}
	d.inMissing()
	d.inHosts()
	d.inReports()
	d.inElection()
	d.inPause()
	v.Headline = d.headline()
	d.inTolerance()
	v.Problems = append(v.Problems, PatroniVersionProblems(d.State.Cluster.Members)...)
	slices.SortStableFunc(v.Problems, byUrgency)
	v.Incidents = d.incidents()
	d.explainHeadline()
	return v
}

// diagnosis is the state of Diagnose.
type diagnosis struct {
	Observation
	view         *View
	hosts        []*Host
	dependencies map[problem.Code]dependency
	deployment   api.Deployment
}

// Explains reports whether p, a finding of a further check, is a symptom of one of the cluster's problems.
func (v *View) Explains(p Problem) bool {
	return slices.ContainsFunc(v.Problems, func(cause Problem) bool { return v.diagnosis.explains(cause, p) })
}

// Subject returns the name of the host that has the fault p. That is not p.Member if the member has only noticed it.
func (v *View) Subject(p Problem) string {
	if p.Peer == "" || p.Service == problem.Replication {
		return p.Member
	}
	return cmp.Or(v.diagnosis.host(p.Peer), &Host{Name: p.Peer}).Name
}

// parts is a set of things that can fail. A part depends only on those before it, so problems cannot explain each other
// in a circle, and each is an incident or the symptom of one.
type parts uint

const (
	// These belong to one host.
	freeSpace   parts = 1 << iota
	unit              // a service, according to the agent on its host
	endpoint          // a service, according to this client
	access            // a service, according to an agent on another host
	majority          // of the consensus store; belongs to the cluster
	storeAccess       // the agent's connection to the consensus store
	startup           // the start of PostgreSQL
	server            // the member is registered, and PostgreSQL is running
	leadership        // belongs to the cluster
	replication
	decisions
	sessions // the server accepts new ones
	archiving
	// These belong to the cluster.
	voters   // etcd tolerates a failure
	standbys // enough standbys confirm commits
	routes   // from clients to the primary

	anyService   = unit | endpoint | access
	wholeCluster = majority | leadership | voters | standbys | routes
	// The parts that fail together with a member's replication, with its server, and with the leader.
	withReplication = replication | decisions | standbys
	withServer      = server | leadership | withReplication
	withLeader      = withReplication | routes
)

// dependency places a kind of problem among the parts: shows is the part whose failure it reports, and breaks those
// that fail because of it. The zero value is independent of all other problems.
type dependency struct{ shows, breaks parts }

// dependencies lists the codes that are causes or symptoms. Those of features are strings, because this package cannot
// import them.
var dependencies = map[problem.Code]dependency{
	problem.HostDown:             {0, anyService | majority | voters | startup | withServer},
	problem.DiskFull:             {0, freeSpace | anyService | startup | withServer},
	problem.DiskReadOnly:         {0, anyService | startup | withServer},
	problem.DataDamaged:          {0, startup},
	problem.ConfirmedWALDiverged: {0, withServer},
	problem.StoreSuperseded:      {0, withServer},
	problem.BootstrapFailed:      {0, startup | withServer},
	problem.JobStalled:           {0, withServer},
	problem.RestorePaused:        {0, withReplication},
	problem.MemberKept:           {0, withReplication},
	problem.NoWALSource:          {0, withReplication},
	problem.WALReceiverFailed:    {0, withReplication},
	problem.ServerStalled:        {0, sessions | withLeader},
	problem.ConnectionsExhausted: {0, sessions | routes},
	problem.SessionsRefused:      {0, routes},
	problem.ReplayDelayed:        {0, replication},
	"certificate_expiring":       {0, storeAccess | replication},
	problem.EtcdDataLost:         {0, withServer},
	problem.BootstrapRunning:     {0, withServer},
	problem.ElectionWaiting:      {0, leadership | withLeader},

	problem.DiskSpaceLow:        {freeSpace, 0},
	problem.CloneNoSpace:        {freeSpace, startup | withServer},
	problem.CrashLoop:           {freeSpace, server}, // it outlasts the crashes
	problem.EtcdUnreachable:     {storeAccess, withServer},
	problem.PostgresStartFailed: {startup, withServer},
	problem.StartupSlow:         {startup, withServer},
	problem.NotBootstrapped:     {startup, withServer},
	problem.MemberMissing:       {server, withServer},
	problem.MemberBusy:          {server, withServer},
	problem.PostgresStopped:     {server, withServer},
	problem.NoLeader:            {leadership, withLeader},
	problem.LeaderNotResponding: {leadership, withLeader},
	problem.FailoverVote:        {replication, withReplication},
	problem.NotStreaming:        {replication, withReplication},
	problem.ReplicationLag:      {decisions, 0},
	problem.MemberRetainsWAL:    {decisions, 0},
	problem.LogicalSlotNotReady: {decisions, 0},
	problem.FailsafeActive:      {decisions, 0},
	problem.DecisionBlocked:     {decisions, 0},
	problem.SessionCheckFailed:  {sessions, 0},
	problem.ArchivingFailed:     {archiving, 0},
	"single_point_of_failure":   {voters | standbys, 0},
	problem.NoFaultTolerance:    {}, // set by inTolerance
	problem.NoSyncStandby:       {standbys, 0},
	problem.CommitsBlocked:      {standbys, routes},
	"pooler_stalled":            {routes, 0},
	rotationUnfinished:          {},
}

// rotationUnfinished explains every failed login, because the members then have different passwords and certificates.
const rotationUnfinished = "token_rotation_unfinished"

// proxy is the service through which the pooler on the same host connects.
const proxy = "pgha-proxy"

// DiagnosedCodes returns the codes whose causes or symptoms Diagnose recognizes.
func DiagnosedCodes() []problem.Code { return slices.Collect(maps.Keys(dependencies)) }

// dependencyOf returns the place of p in this cluster.
func (d *diagnosis) dependencyOf(p Problem) dependency {
	dep, listed := d.dependencies[p.Code]
	switch {
	case p.Service == problem.PostgreSQL && p.probed && p.Member == d.view.Leader && d.has(problem.CommitsBlocked):
		dep = dependency{endpoint, access | standbys} // the standbys report the closed port a few seconds later
	case p.Service != "" && !listed:
		dep = serviceDependency(p)
	case p.Code == problem.EtcdUnreachable && p.Member == "":
		dep = dependency{majority, storeAccess | withServer}
	case p.Code == "certificate_expiring" && p.Severity != problem.Critical:
		dep = dependency{} // it is still valid
	}
	h := d.hostOf(p)
	if h != nil && (h.Etcd == nil || h.Etcd.Learner) {
		dep.breaks &^= majority | voters
	}
	if h != nil && h.etcdOnly {
		dep.breaks &^= withServer
	}
	if dep.breaks&majority != 0 && !d.majorityLost() {
		dep.breaks &^= majority
	}
	if leader := d.view.Leader; h != nil && leader != "" && h.Name != leader {
		dep.breaks &^= leadership
		if p.Service == "" {
			dep.breaks &^= routes
		}
	}
	return dep
}

func serviceDependency(p Problem) dependency {
	dep := dependency{unit, anyService}
	if p.Peer != "" {
		dep.shows = access
	} else if p.probed {
		dep.shows = endpoint
	}
	switch p.Service {
	case problem.Agent:
		dep.breaks |= server | leadership
		if p.Code == problem.ServiceStopped || p.Code == problem.ServiceFailing {
			dep.breaks |= startup | withServer
		}
	case problem.Etcd:
		dep.breaks |= majority | storeAccess | voters
	case problem.Replication:
		dep.breaks |= startup | server | withReplication
	case problem.Repository:
		dep.breaks |= archiving
	case proxy:
		dep.breaks |= routes
	default:
	}
	return dep
}

// explains reports whether symptom follows directly from cause.
func (d *diagnosis) explains(cause, symptom Problem) bool {
	if cause.Code == rotationUnfinished {
		return symptom.Code == problem.LoginFailed
	}
	c, s := d.dependencyOf(cause), d.dependencyOf(symptom)
	if c.shows >= s.shows || c.breaks&s.shows == 0 {
		return false
	}
	at := d.hostOf(cause)
	sameHost := at != nil && at == d.hostOf(symptom)
	switch {
	case s.shows&anyService != 0:
		return sameHost && explainsService(cause, symptom)
	case s.shows == leadership && d.has(problem.ElectionWaiting):
		return cause.Code == problem.ElectionWaiting // the other problems do not prevent the election
	case cause.Service == problem.Agent && c.breaks&startup == 0:
		// An agent that does not respond may be frozen and lose its keys. One that rejects this client is working.
		lostKey := symptom.Code == problem.MemberMissing || symptom.Code == problem.LeaderNotResponding
		return sameHost && lostKey && cause.Code != problem.LoginFailed && cause.Code != problem.ConnectionFailed
	case cause.Service == proxy:
		return sameHost
	case s.shows&wholeCluster != 0, cause.Member == "", symptom.Member == "":
		return true
	case cause.Service == problem.Replication:
		return cause.Member == symptom.Member || symptom.Peer == cause.Member
	}
	// All members depend on the leader's server, and a cascading standby on that of its source.
	leaderFailed := cause.Member == d.view.Leader && (c.shows == leadership || c.shows == server || c.shows == startup)
	standby, _ := d.State.Find(symptom.Member)
	sourceFailed := standby.Member.Tags.ReplicateFrom == cause.Member && c.breaks&server != 0
	return sameHost || leaderFailed && s.shows > leadership || sourceFailed && s.shows == replication
}

// explainsService compares two problems of one host, of which symptom concerns a service.
func explainsService(cause, symptom Problem) bool {
	switch {
	case cause.Code == problem.HostDown:
		return true
	case cause.Service == "":
		// A disk makes a service exit. From outside, that cannot be told from a stop.
		exited := symptom.Code == problem.ServiceStopped && symptom.probed
		return exited || symptom.Code == problem.ServiceFailing || symptom.Code == problem.EtcdEndpointUnhealthy
	case symptom.Service == problem.Replication:
		serverDown := cause.Service == problem.Agent && cause.Code == problem.ServiceStopped
		return symptom.Code == problem.PortClosed && (serverDown || cause.Service == problem.PostgreSQL && cause.probed)
	}
	return cause.Service == symptom.Service
}

// incidents returns the problems that no other explains, each with its symptoms, the most urgent first.
func (d *diagnosis) incidents() []Problem {
	causes := slices.DeleteFunc(slices.Clone(d.view.Problems), func(p Problem) bool {
		// A restart is over. If the server stays down or crashes again, another problem shows that.
		return p.Code == problem.PostgresRestarted || d.view.Explains(p)
	})
	incidents := []Problem{}
	for _, group := range groupBy(causes, d.sameIncident) {
		incident := merge(group)
		for _, symptom := range d.symptomsOf(group) {
			d.addSymptom(&incident, symptom)
		}
		incidents = append(incidents, incident)
	}
	for i, p := range incidents {
		if isOutage(p) && p.Peer == "" {
			d.describeOutage(&incidents[i], incidents)
		}
	}
	slices.SortStableFunc(incidents, func(a, b Problem) int {
		return cmp.Or(byUrgency(a, b), cmp.Compare(len(b.Symptoms), len(a.Symptoms)))
	})
	return incidents
}

// byUrgency orders problems by severity. An unsupported version comes last, because it usually predates an outage.
func byUrgency(a, b Problem) int {
	rank := func(p Problem) int {
		switch p.Code {
		case problem.ElectionWaiting, problem.PrimaryWithoutLeaderKey: // other remedies could discard its writes
			return -1
		case problem.UnsupportedVersion:
			return 1
		default:
			return 0
		}
	}
	return cmp.Or(cmp.Compare(a.Severity.Rank(), b.Severity.Rank()), cmp.Compare(rank(a), rank(b)))
}

// sameIncident reports whether one step remedies both a and b.
func (d *diagnosis) sameIncident(a, b Problem) bool {
	sameSubject := a.Code == b.Code && a.Service == b.Service && a.Peer == b.Peer
	remote := a.Peer != "" || a.probed && !a.named
	oneRemedy := isOutage(a) || a.Code == problem.CommitsBlocked || remote && a.Remedy == b.Remedy
	return sameProblem(a, b) || sameSubject && oneRemedy
}

// symptomsOf returns the problems that follow from causes, directly or not, the most urgent first.
func (d *diagnosis) symptomsOf(causes []Problem) (symptoms []Problem) {
	reached := make([]bool, len(d.view.Problems))
	for queue := slices.Clone(causes); len(queue) > 0; queue = queue[1:] {
		for i, p := range d.view.Problems {
			if !reached[i] && d.explains(queue[0], p) {
				reached[i] = true
				queue = append(queue, p)
			}
		}
	}
	for i, p := range d.view.Problems {
		if reached[i] {
			symptoms = append(symptoms, p)
		}
	}
	return symptoms
}

// addSymptom makes an incident as severe as its symptom. The first symptom that affects the cluster gives the effect.
func (d *diagnosis) addSymptom(incident *Problem, symptom Problem) {
	if !slices.Contains(incident.Symptoms, symptom.Code) {
		incident.Symptoms = append(incident.Symptoms, symptom.Code)
	}
	if symptom.Severity.Rank() < incident.Severity.Rank() {
		incident.Severity = symptom.Severity
	}
	affectsCluster := d.dependencyOf(symptom).shows&wholeCluster != 0
	if affectsCluster && symptom.Effect != "" && !incident.clusterEffect {
		incident.Effect = symptom.Effect
		if symptom.Decision != nil {
			incident.Effect += "; " + symptom.Decision.Reason
		}
		incident.clusterEffect = true
	}
}

// MergeProblems combines the problems that differ only in their member.
func MergeProblems(problems []Problem) (merged []Problem) {
	for _, group := range groupBy(problems, sameProblem) {
		merged = append(merged, merge(group))
	}
	return merged
}

func sameProblem(a, b Problem) bool {
	return a.Member != "" && b.Member != "" && a.Decision == b.Decision && a.Same(b.Problem)
}

// groupBy partitions problems by an equivalence, and keeps their order.
func groupBy(problems []Problem, same func(a, b Problem) bool) (groups [][]Problem) {
	for _, p := range problems {
		if i := slices.IndexFunc(groups, func(g []Problem) bool { return same(g[0], p) }); i >= 0 {
			groups[i] = append(groups[i], p)
		} else {
			groups = append(groups, []Problem{p})
		}
	}
	return groups
}

// merge returns the first problem of a group, with the members of all.
func merge(group []Problem) Problem {
	var members []string
	for _, p := range group {
		members = append(members, p.Members...)
		if p.Member != "" && p.Members == nil {
			members = append(members, p.Member)
		}
	}
	slices.Sort(members)
	merged := group[0]
	if slices.ContainsFunc(group, func(p Problem) bool { return p.observed != merged.observed }) {
		merged.observed = "does not respond"
	}
	merged.Members = slices.Compact(members)
	merged.Member = strings.Join(merged.Members, ", ")
	return merged
}

func (v *View) problem(code problem.Code) (Problem, bool) {
	i := slices.IndexFunc(v.Problems, func(p Problem) bool { return p.Code == code })
	if i < 0 {
		return Problem{}, false
	}
	return v.Problems[i], true
}
