package setup

import (
	"cmp"
	"context"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
)

// findTimeout is only a last resort. The listing of a long archive takes many minutes, and fails when it stalls.
const findTimeout = 24 * time.Hour

// repository is the location of the backups, as a new host accesses it. Each check also verifies that access.
type repository struct {
	host   *hostfile.Host
	backup config.Backup
	// clusterFlag is the flag that selects a cluster in the repository, if that is not --cluster.
	clusterFlag string
}

func (t *transition) repository() repository { return repository{host: t.host, backup: t.backup} }

// checkUnused verifies that the repository has no files of the new cluster's name, and writes the marker.
func (r repository) checkUnused(ctx context.Context) error {
	result, err := r.probe(ctx, probeRequest{Cluster: r.host.Cluster, Markers: r.tokenMarkers(), First: true})
	if err != nil || result.SystemID == 0 {
		return err
	}
	return errhint.Flag("backup", r.backup.To, "the repository already belongs to another cluster named "+r.host.Cluster,
		"for a new cluster, use another location or --cluster\nif that cluster is lost, add --restore")
}

// checkUnusedOrRunning verifies that any files of the cluster come from the hosts that were set up before this one.
func (r repository) checkUnusedOrRunning(ctx context.Context) error {
	h := r.host
	result, err := r.probe(ctx, probeRequest{Cluster: h.Cluster, Markers: r.tokenMarkers()})
	if err != nil || result.SystemID == 0 {
		return err
	}
	identity, _ := h.Identity() // findRunning also tries without it
	if findRunning(ctx, memberURLs(h.Hosts), result.SystemID, identity) != "" {
		return nil
	}
	return errhint.Flag("backup", r.backup.To,
		"the repository has the files of cluster "+h.Cluster+", but none of its hosts responds",
		"if they are all lost, add --restore, on the first host first\n"+
			"otherwise start one, and check that this host can reach its port 8008")
}

// checkUsed verifies that the repository has the cluster's files, and the token's marker.
func (r repository) checkUsed(ctx context.Context) error {
	return r.requireFiles(ctx, probeRequest{Cluster: r.host.Cluster, Markers: r.tokenMarkers()})
}

// checkJoined is like checkUsed for the markers of the running cluster.
func (r repository) checkJoined(ctx context.Context) error {
	return r.requireFiles(ctx, probeRequest{Cluster: r.host.Cluster, Markers: r.clusterMarkers(ctx)})
}

// checkShared is like checkJoined for a host of a second site, which continues the repository of the first.
func (r repository) checkShared(ctx context.Context) error {
	r.host = r.host.AtOtherSite()
	return r.checkJoined(ctx)
}

// checkTakenOver is like checkUsed for the first host of a restore, which writes the marker.
func (r repository) checkTakenOver(ctx context.Context) error {
	request := probeRequest{Cluster: r.host.Cluster, Markers: r.tokenMarkers(), First: true, Restored: true}
	return r.requireFiles(ctx, request)
}

func (r repository) requireFiles(ctx context.Context, request probeRequest) error {
	result, err := r.probe(ctx, request)
	if err != nil || result.SystemID != 0 {
		return err
	}
	return errhint.Flag("backup", r.backup.To, "this host does not find the cluster's files in the repository",
		"check that all hosts share the same storage there\ncheck pghactl backup list")
}

// observeRepository implements facts.restorePoint.
func observeRepository(
	ctx context.Context, r repository, cluster string, to config.RecoveryTarget,
) (restorePoint, error) {
	if err := checkPrograms(ctx, r.host, r.backup); err != nil {
		return restorePoint{}, err
	}
	return r.find(ctx, cluster, to)
}

func (r repository) find(ctx context.Context, cluster string, to config.RecoveryTarget) (restorePoint, error) {
	result, err := r.probe(ctx, probeRequest{
		Cluster: cluster, Find: true, Target: to, ClusterFlag: cmp.Or(r.clusterFlag, "--cluster"),
	})
	return result.Found, err
}

// probe completes the request, and serves it in another process, which runs as postgres.
func (r repository) probe(ctx context.Context, request probeRequest) (result probeResult, _ error) {
	request.Settings = r.backup.PgBackRest
	request.Options = r.host.BackupOptions
	request.BinDir = r.host.BinDir
	timeout := commandTimeout
	if request.Find {
		timeout = findTimeout
	}
	if err := runSelfWithin(ctx, timeout, ProbeCommand, request, &result); err != nil {
		result.Problem = "could not check the location: " + err.Error()
		result.Hint = "check that its server responds"
	}
	if result.Problem != "" {
		return result, errhint.Flag("backup", r.backup.To, result.Problem, result.Hint)
	}
	return result, nil
}
