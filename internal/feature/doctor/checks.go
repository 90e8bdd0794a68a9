package doctor

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/profile"
)

// Thresholds of the findings.
const (
	maxClockOffset = time.Second
	// The fractions of a volume in use are those of the Prometheus alerts.
	diskWarning, diskCritical = 0.70, 0.85
	certificateNotice         = pki.ExpiryWarning
	maxBackupAge              = 8 * day // a weekly schedule, and a day for the backup to finish
	day                       = 24 * time.Hour
)

// checkClocks compares each member's clock with the median of all clocks, including the caller's. As in NTP, half of
// the time that a request spent in transit is the uncertainty of its measurement.
func (e *examination) checkClocks(responses []Response) {
	type reading struct {
		member              string
		offset, uncertainty time.Duration
	}
	readings := []reading{{}}
	for _, r := range responses {
		if f := r.Facts; f != nil {
			there, back := f.StartedAt.Sub(r.SentAt), f.FinishedAt.Sub(r.ReceivedAt)
			readings = append(readings, reading{r.Member, (there + back) / 2, (there - back).Abs() / 2})
		}
	}
	slices.SortFunc(readings, func(a, b reading) int { return int(a.offset - b.offset) })
	median := readings[len(readings)/2]
	if other := readings[(len(readings)-1)/2]; other.offset.Abs() < median.offset.Abs() {
		median = other // of two candidates, the caller's clock decides
	}
	for _, r := range readings {
		offset, direction := r.offset-median.offset, "ahead of"
		if r.member == "" || offset.Abs() <= maxClockOffset+r.uncertainty+median.uncertainty {
			continue
		}
		if offset < 0 {
			direction = "behind"
		}
		e.add(r.member,
			problem.New(problem.ClockUnsynchronized, "its clock is %s %s the other hosts",
				offset.Abs().Round(100*time.Millisecond), direction).
				WithSeverity(problem.Warning).
				WithRemedy("on its host, run timedatectl set-ntp true").WithField("offset_seconds", offset.Seconds()))
	}
}

// Problem returns a problem if the volume is filling up.
func (v Volume) Problem() (p problem.Problem, found bool) {
	used := 1 - float64(v.FreeBytes)/float64(v.SizeBytes)
	if v.SizeBytes <= 0 || used < diskWarning {
		return p, false
	}
	p = problem.New(problem.DiskSpaceLow, "the volume of %s is %.0f%% full: %s of %s are free",
		v.Path, 100*used, humanize.IBytes(uint64(v.FreeBytes)), humanize.IBytes(uint64(v.SizeBytes))).
		WithSeverity(problem.Warning).
		WithRemedy(
			"enlarge the volume, or find what uses it with du -xh --max-depth=2 %s; never delete files in pg_wal",
			v.Path,
		).
		WithField("free_bytes", float64(v.FreeBytes)).WithField("size_bytes", float64(v.SizeBytes))
	if used >= diskCritical {
		p.Severity = problem.Critical
	}
	return p, true
}

// CheckVolume is Volume.Problem for the file system of path.
func CheckVolume(path string, v api.Volume) (problem.Problem, bool) {
	return Volume{Path: path, SizeBytes: v.SizeBytes, FreeBytes: v.FreeBytes}.Problem()
}

func (e *examination) checkHost(f *Facts) {
	for _, v := range f.Volumes {
		if p, found := v.Problem(); found {
			e.add(f.Member, p)
		}
	}
	for _, c := range f.Certificates {
		left, date := c.NotAfter.Sub(f.FinishedAt), c.NotAfter.UTC().Format("2006-01-02 15:04 UTC")
		p := problem.New(problem.CertificateExpiring, "the certificate %s (%s) expires on %s",
			c.Path, c.Setting, date)
		if left <= 0 {
			p = problem.New(problem.CertificateExpiring, "the certificate %s (%s) expired on %s",
				c.Path, c.Setting, date).
				WithSeverity(problem.Critical)
		}
		if left < certificateNotice {
			e.add(f.Member, p.WithRemedy("replace the file, and run pghactl reload %s %s", e.scope, f.Member).
				WithField("remaining_seconds", left.Round(time.Second).Seconds()))
		}
	}
	if f.RemovesIPC {
		e.add(f.Member, Codes().New(RemoveIPCEnabled,
			"systemd-logind deletes PostgreSQL's shared memory when a login session of its user ends").
			WithRemedy("set RemoveIPC=no in /etc/systemd/logind.conf, and run systemctl restart systemd-logind"))
	}
}

// checkFencer leaves a network fence that failed to the agent, which reports it.
func (e *examination) checkFencer(f *Facts) {
	switch {
	case f.View == nil:
		return
	case !f.View.Fencer.Alive:
		e.add(f.Member, Codes().New(FencerUnavailable, "its fencer is not responding, so it cannot lead").
			WithRemedy(
				"check fencer.log in its state directory; if the process hangs, kill it, and the agent starts another",
			))
		return
	case f.View.Fencer.Unmet != "":
		e.add(f.Member, Codes().New(FencerUnavailable, "it cannot lead: %s", f.View.Fencer.Unmet).
			WithRemedy("meet that requirement or relax the setting, and restart the agent"))
	}
	if f.Fencer.Priority == "normal" {
		e.add(f.Member, Codes().New(LowPriority,
			"its fencer runs at normal priority, so an overloaded host can delay fencing").
			WithRemedy("give the agent's service or container the capability CAP_SYS_NICE"))
	}
	if f.Fencer.AgentLowPriority {
		e.add(f.Member, Codes().New(LowPriority, "its agent has no precedence over PostgreSQL for the CPU").
			WithRemedy("give the agent's service or container CAP_SYS_NICE, and set no nice value"))
	}
	if f.Fencer.NetworkFence == "off" {
		e.add(f.Member, Codes().New(NetworkFenceOff,
			"the network fence is off, so a primary whose fencers are frozen stays reachable").
			WithRemedy("set pgha.network_fence: auto, and restart the agent and PostgreSQL; in the chart, set "+
				"fence.network: true"))
	}
}

// checkSlots reports unprotected logical slots, and slots without a consumer. It skips those that pgha keeps for
// members and on behalf of the leader.
func (e *examination) checkSlots(f *Facts) {
	v := f.View
	if v == nil {
		return
	}
	if names := v.UnprotectedSlots(); f.leads() && len(v.Store.Cluster.Members) > 1 && len(names) > 0 {
		e.add(f.Member, Codes().New(SlotUnprotected,
			"the consumers of these logical slots can receive commits that a failover discards: %s", summarize(names)).
			WithRemedy("use PostgreSQL 17 or later, synchronous_mode, use_slots, and slots with the failover property"))
	}
	for i := range v.Local.Slots {
		s := &v.Local.Slots[i]
		mirrored := !f.leads() && (s.Synced || v.Store.Cluster.Status.HasSlot(s.Name))
		if m, _ := v.Store.SlotUser(s.Name); m != nil || s.Active || s.Temporary || mirrored ||
			slices.Contains(v.Store.Cluster.Status.RetainSlots, s.Name) {
			continue
		}
		var retained uint64
		if s.RestartLSN != 0 {
			retained = pgstate.Behind(v.Local.LSN, s.RestartLSN)
		}
		p := problem.New(problem.SlotRetainsWAL, "replication slot %s has no consumer and retains %s of WAL",
			s.Name, humanize.IBytes(retained)).
			WithRemedy("start its consumer, or run on that member: SELECT pg_drop_replication_slot('%s')", s.Name)
		if slices.Contains(v.Local.SlotsCreated, s.Name) {
			p = p.WithRemedy("start its consumer, or run pghactl edit-config %s -s slots.%s=null", e.scope, s.Name)
		}
		e.add(f.Member, p.WithField("retained_bytes", float64(retained)))
	}
}

func (e *examination) checkPostgres(member string, p *Postgres) {
	for _, setting := range []struct {
		name string
		on   bool
	}{{"fsync", p.Fsync}, {"full_page_writes", p.FullPageWrites}} {
		if setting.on {
			continue
		}
		found := Codes().New(DurabilityOff, "%s is off, so a crash of the host can corrupt the data", setting.name).
			WithRemedy("pghactl edit-config %s -p %s=on, and remove the setting from the member's own file",
				e.scope, setting.name)
		if setting.name != "fsync" {
			found.Severity = problem.Warning // safe on file systems without partial writes, such as ZFS
		}
		e.add(member, found)
	}
	if !p.Checksums {
		e.add(member, Codes().New(ChecksumsOff, "data checksums are off, so damaged pages go unnoticed").
			WithRemedy(
				"on one standby at a time, stop the member and run pg_checksums --enable -D DATA_DIR; then switch over",
			))
	}
	if len(p.Trusted) > 0 {
		e.add(member,
			Codes().New(PostgresTrustsNetwork, "pg_hba.conf admits other hosts without a password: %s",
				strings.Join(p.Trusted, "; ")).
				WithRemedy("replace trust with scram-sha-256 in postgresql.pg_hba (pghactl edit-config %s, or the member's file)", e.scope))
	}
	if len(p.MissingExtensions) > 0 {
		e.add(member,
			Codes().New(ExtensionMissing, "extensions are in use, but not installed on this host: %s",
				summarize(p.MissingExtensions)).
				WithRemedy("install their packages on this host, or run DROP EXTENSION on the primary"))
	}
	if len(p.MissingLibraries) > 0 {
		e.add(member,
			Codes().New(ExtensionMissing, "libraries are in use, but not installed on this host: %s",
				summarize(p.MissingLibraries)).
				WithRemedy("install their packages on this host; on a member that has them, dpkg -S or rpm -qf names the package"))
	}
}

// checkCollations compares the collation versions of a host with those in the catalog or, where it has none, with
// those of the leader's host.
func (e *examination) checkCollations(member string, p *Postgres) {
	onLeader := map[[2]string]string{}
	if reference := e.members[0].Postgres; reference != nil {
		for _, c := range reference.Collations {
			onLeader[[2]string{c.Database, c.Name}] = c.Actual
		}
	}
	var differing []string
	for _, c := range p.Collations {
		want := cmp.Or(c.Recorded, onLeader[[2]string{c.Database, c.Name}])
		if want != "" && c.Actual != "" && want != c.Actual {
			name := strings.TrimPrefix(c.Name+" in database ", " in ") + c.Database
			differing = append(differing, name+" ("+c.Actual+" instead of "+want+")")
		}
	}
	if len(differing) == 0 {
		return
	}
	// This finding is newer and more complete than the agent's own.
	e.findings = slices.DeleteFunc(e.findings, func(f cluster.Problem) bool {
		return f.Member == member && f.Code == problem.CollationMismatch
	})
	e.add(member, problem.New(problem.CollationMismatch,
		"this host has other collation versions than the indexes were built with, so queries may miss rows: %s",
		summarize(differing)).
		WithRemedy("install the same C library and ICU on all members; then run REINDEX DATABASE in each database, "+
			"and ALTER DATABASE … REFRESH COLLATION VERSION or ALTER COLLATION … REFRESH VERSION"))
}

// checkBackups uses the leader's facts, because only the leader archives WAL.
func (e *examination) checkBackups() {
	if len(e.members) == 0 {
		return
	}
	f := e.members[0]
	b := f.Backups
	if !f.leads() || b == nil || f.Postgres == nil || f.View.Policy.StandbyCluster {
		return
	}
	if !b.Configured {
		p := Codes().New(BackupNotConfigured,
			"there are no physical backups and no WAL archive, and standbys replicate mistakes too")
		if f.Postgres.Archives {
			p = Codes().New(BackupNotConfigured, "WAL is archived by your own tool, whose backups pgha cannot check").
				WithSeverity(problem.Info)
		}
		e.add("", p.WithRemedy("pghactl edit-config %s -s pgha.backup.to=DIRECTORY_OR_BUCKET", e.scope))
		return
	}
	if age := f.FinishedAt.Sub(b.LastBackup); age > maxBackupAge {
		p := problem.New(problem.BackupNeeded, "pgha has no record of a completed backup")
		if !b.LastBackup.IsZero() {
			p = problem.New(problem.BackupNeeded, "the newest backup is %d days old", age/day).
				WithField("age_seconds", age.Round(time.Second).Seconds())
		}
		e.add("", p.WithRemedy("pghactl backup now %s", e.scope))
	}
	if b.LastVerify.IsZero() {
		remedy := "pghactl backup verify " + e.scope
		if !b.VerifyScheduled {
			remedy += ", and schedule it with pgha.backup.verify"
		}
		e.add("", Codes().New(BackupUnverified, "pgha has no record of a successful test restore").WithRemedy("%s",
			remedy))
	}
}

// summarize joins the first few items, in order.
func summarize(items []string) string {
	const shown = 5
	items = slices.Sorted(slices.Values(items))
	if len(items) > shown+1 {
		return strings.Join(items[:shown], ", ") + " and " + humanize.Comma(int64(len(items)-shown)) + " more"
	}
	return strings.Join(items, ", ")
}

// checkDefaults reports the cluster settings that protect less than those of a cluster from pgha-agent init.
// checkSizes covers its PostgreSQL parameters.
func (e *examination) checkDefaults() {
	if len(e.members) == 0 || !e.members[0].leads() {
		return
	}
	report := func(setting, current, standard, effect string) {
		e.add("", Codes().New(BelowDefaults, "%s is %s, and new clusters have %s: %s", setting, current, standard, effect).
			WithRemedy("pghactl edit-config %s -s %s=%s", e.scope, setting, standard))
	}
	policy := e.members[0].View.Policy
	// Without quorum failover, a longer lease also lengthens every failover.
	votes := policy.Sync.Mode != election.SyncOff && !policy.Sync.TimeOnly && !policy.StandbyCluster
	if ttl := config.DefaultDynamic().TTL; votes && policy.TTL < ttl {
		report("ttl", fmt.Sprint(policy.TTL.Seconds()), fmt.Sprint(ttl.Seconds()),
			"a shorter outage of the whole network stops the primary")
	}
	if !policy.FailsafeMode {
		report("failsafe_mode", "false", "true", "an outage of the consensus store stops the primary")
	}
	eligible := 0
	for _, f := range e.members {
		if f.View != nil && !f.View.Self.Tags.NoSync && !f.View.Self.Tags.NoStream {
			eligible++
		}
	}
	if eligible < 2 || policy.StandbyCluster {
		return
	}
	switch {
	case policy.Sync.Mode == election.SyncOff:
		report("synchronous_mode", "false", "quorum", "a failover waits for the lease and can lose commits")
	case !policy.Sync.Strict && eligible >= config.StrictServers:
		report("synchronous_mode_strict", "false", "true", "commits continue unprotected when no standby is left")
	}
}

const (
	// largeHost is the memory in bytes from which PostgreSQL's default for shared_buffers is reported.
	largeHost          = 4 << 30
	stockSharedBuffers = "128MB"
)

const sizesQuery = `SELECT json_object_agg(name, current_setting(name)) FROM unnest(ARRAY['shared_buffers',
	'effective_cache_size', 'work_mem', 'maintenance_work_mem', 'max_wal_size', 'max_connections']) name`

// checkSizes reports a large host on which PostgreSQL runs with its stock memory settings.
func (e *examination) checkSizes(f *Facts) {
	if f.MemoryBytes < largeHost || f.Postgres.Sizes["shared_buffers"] != stockSharedBuffers {
		return
	}
	p := Codes().New(BelowDefaults, "shared_buffers is PostgreSQL's default of %s on a host with %s of memory",
		stockSharedBuffers, humanize.IBytes(uint64(f.MemoryBytes))).
		WithSeverity(problem.Warning).
		WithRemedy("for the defaults of new clusters, run pghactl edit-config %s -s pgha.tune=true -p wal_level=%s "+
			"and pghactl restart %[1]s --rolling --pending", e.scope, profile.WALLevel)
	if f.Tune {
		p = p.WithRemedy("run pghactl restart %s --rolling --pending; if the value stays, remove it from the "+
			"configuration, because it overrides pgha.tune", e.scope)
	}
	e.add(f.Member, p)
}

// MemberSizes holds the memory and WAL parameters in effect on a member. Its JSON form is documented output of pghactl.
type MemberSizes struct {
	Member      string            `json:"member"`
	MemoryBytes int64             `json:"memory_bytes,omitempty"`
	Parameters  map[string]string `json:"parameters,omitempty"`
	Error       string            `json:"error,omitempty"`
}

// Sizes requests those parameters from all members in parallel.
func Sizes(ctx context.Context, c *admin.Client, state *cluster.State) []MemberSizes {
	return parallel.Map(state.Members, func(m cluster.Member) (sizes MemberSizes) {
		sizes.Member = m.Name
		switch facts, err := memberFacts(ctx, c, m, DefaultTimeout); {
		case err != nil:
			sizes.Error = err.Error()
		case facts.Postgres == nil:
			sizes.Error = "PostgreSQL did not respond"
		default:
			sizes.MemoryBytes, sizes.Parameters = facts.MemoryBytes, facts.Postgres.Sizes
		}
		return sizes
	})
}

const (
	// slowFsyncSeconds is a bound of etcd's histogram. etcd's manual recommends a 99th percentile below 10 ms, but only
	// a multiple of that endangers its heartbeats.
	slowFsyncSeconds = 0.032
	// minFsyncs keeps a few slow flushes during the start from deciding the percentile.
	minFsyncs    = 50
	quotaWarning = 0.8
)

// etcdMember is a member of the etcd cluster and the pgha member on the same host, if there is one.
type etcdMember struct {
	etcd.Diagnosis
	hostOf string
}

// etcdMembers returns the members of etcd as the leader sees them, or else as another member does.
func (e *examination) etcdMembers() []etcdMember {
	i := slices.IndexFunc(e.members, func(f *Facts) bool { return len(f.Etcd) > 0 })
	if i < 0 {
		return nil
	}
	var all []etcdMember
	for _, d := range e.members[i].Etcd {
		m := etcdMember{Diagnosis: d}
		var neighbors []string
		for _, f := range e.members {
			if d.Name != "" && f.EmbeddedEtcd == d.Name {
				neighbors = []string{f.Member}
				break
			}
			if host := f.host(); host != "" && host == hostOf(d.Address) {
				neighbors = append(neighbors, f.Member)
			}
		}
		if len(neighbors) == 1 { // several members on one host do not fail separately
			m.hostOf = neighbors[0]
		}
		all = append(all, m)
	}
	return all
}

// host returns the host of the member's REST API, or "".
func (f *Facts) host() string {
	if f.View == nil {
		return ""
	}
	u, err := url.Parse(f.View.Self.APIURL)
	if err != nil {
		return ""
	}
	return u.Hostname()
}

func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address) // empty for an invalid address
	return host
}

// etcdVotes counts the voting members of etcd, and those that would respond without the host of the named member.
func etcdVotes(members []etcdMember, without string) (healthy, voters int) {
	for _, m := range members {
		if m.Learner {
			continue
		}
		voters++
		if m.Error == "" && (without == "" || m.hostOf != without) {
			healthy++
		}
	}
	return healthy, voters
}

// etcdRemedy returns what makes etcd tolerate a failure: starting the voters that are down, or else adding some.
func etcdRemedy(members []etcdMember) string {
	var down []string
	for _, m := range members {
		if !m.Learner && m.Error != "" {
			down = append(down, strings.TrimSpace(m.Name+" at "+m.Address))
		}
	}
	if len(down) == 0 {
		return "add etcd members until three run, each on its own host"
	}
	return "start or replace the unreachable etcd " + english.PluralWord(len(down), "member", "") + " " +
		summarize(down)
}

func (e *examination) checkEtcd() {
	members := e.etcdMembers()
	// The incidents show the voters that are down, and too few voters unless failsafe mode would keep the primary.
	listed := slices.ContainsFunc(e.findings, func(f cluster.Problem) bool { return f.Code == problem.NoFaultTolerance })
	if _, voters := etcdVotes(members, ""); voters > 0 && voters < 3 && !listed {
		e.add("", problem.New(problem.NoFaultTolerance, "etcd has only %s", english.Plural(voters, "voter", "")).
			WithEffect("one more failure would prevent failovers").WithRemedy("%s", etcdRemedy(members)))
	}
	var versions []string
	for _, m := range members {
		if stale, why := etcd.KnownStaleLessor(m.Version); stale && !slices.Contains(versions, m.Version) {
			versions = append(versions, m.Version)
			e.add("", problem.New(problem.UnsupportedVersion, "%s", why).
				WithSeverity(problem.Warning).
				WithRemedy("upgrade one etcd member at a time"))
		}
		e.checkEtcdMember(m)
	}
}

func (e *examination) checkEtcdMember(m etcdMember) {
	if m.MetricsError != "" {
		e.checkFailed("", "the disk latency and quota of etcd member "+m.Name, m.MetricsError)
	}
	if m.Fsyncs >= minFsyncs && m.FsyncP99Seconds >= slowFsyncSeconds {
		e.add("",
			Codes().New(EtcdFsyncSlow, "etcd member %s has a slow disk: at least 1%% of its flushes took more than %s",
				m.Name, time.Duration(m.FsyncP99Seconds*float64(time.Second)).Round(time.Millisecond)).
				WithRemedy("move its data directory to a faster disk that PostgreSQL does not use").
				WithField("fsync_p99_seconds", m.FsyncP99Seconds))
	}
	if m.QuotaBytes > 0 && float64(m.SizeBytes) >= quotaWarning*float64(m.QuotaBytes) {
		e.add("", problem.New(problem.EtcdFull, "etcd member %s uses %s of its quota of %s, at which it rejects writes",
			m.Name, humanize.IBytes(uint64(m.SizeBytes)), humanize.IBytes(uint64(m.QuotaBytes))).
			WithSeverity(problem.Warning).
			WithRemedy(`see "etcd is full" in /usr/share/doc/pgha/docs/how-to/troubleshooting.md`).
			WithField("size_bytes", float64(m.SizeBytes)).WithField("quota_bytes", float64(m.QuotaBytes)))
	}
	// The agents report an etcd that they use without credentials. This finds one that does not require theirs.
	reported := slices.ContainsFunc(e.findings, func(f cluster.Problem) bool {
		return f.Code == problem.EtcdOpen && f.Member != ""
	})
	if m.Anonymous && !reported && !config.IsLoopbackHost(hostOf(m.Address)) {
		e.add("", problem.New(problem.EtcdOpen,
			"etcd at %s accepts clients without a password or certificate", m.Address).
			WithRemedy("enable etcd's authentication, or start it with --client-cert-auth"))
	}
}
