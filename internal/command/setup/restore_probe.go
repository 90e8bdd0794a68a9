package setup

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

const (
	// quietPeriod exceeds the default archive_timeout, within which a cluster that has writes archives a segment.
	quietPeriod = 70 * time.Second
	// aliveTimeout is short, because the hosts of a lost cluster do not respond at all.
	aliveTimeout = 3 * time.Second
)

// restorePoint describes what a repository can restore.
type restorePoint struct {
	Cluster string
	Backup  repo.Backup
	// LastSegment is the end of the archive, and Archived is when it was stored.
	LastSegment string
	Archived    time.Time
	Saved       *backup.Saved // nil if the repository has no settings
}

func (p *plan) findRestorePoint(ctx context.Context) (restorePoint, error) {
	result, err := p.runProbe(ctx, probeRequest{Cluster: p.restore.cluster, Find: true, ToTime: p.target().Time()})
	return result.Found, err
}

// find selects the stanza and the backup for a restore. hint is the remedy for a repository that cannot be read.
func (r probeRequest) find(ctx context.Context, local repo.Local, hint string) probeResult {
	names, err := repo.Stanzas(ctx, *r.Settings, local)
	switch list := strings.Join(names, ", "); {
	case err != nil:
		return unreadable(err, hint)
	case len(names) == 0:
		return probeResult{Problem: "the repository is empty", Hint: "check the location, and that its storage is mounted"}
	case r.Cluster == "" && len(names) > 1:
		return probeResult{Problem: "the repository has several clusters: " + list, Hint: "choose one with --cluster"}
	case r.Cluster != "" && !slices.Contains(names, r.Cluster):
		return probeResult{
			Problem: "the repository has no cluster " + r.Cluster + ", only " + list,
			Hint:    "check the location, and --cluster or the token",
		}
	}
	local.Scope = cmp.Or(r.Cluster, names[0])
	c, err := repo.New(config.Backup{PgBackRest: r.Settings}, local).Catalog(ctx, "")
	if err != nil {
		return unreadable(err, hint)
	}
	if len(c.Backups) == 0 || len(c.Segments) == 0 {
		return probeResult{Problem: "cluster " + local.Scope + " has no complete backup there", Hint: "check the location"}
	}
	selection, err := c.Select(repo.Target{Time: r.ToTime}, time.Now())
	if target, ok := errors.AsType[*repo.TargetError](err); ok {
		return probeResult{Problem: target.Reason, Hint: restorablePeriods(c)}
	}
	found := restorePoint{
		Cluster: local.Scope, Backup: selection.Backup,
		LastSegment: c.LastSegment(), Archived: c.Segments[len(c.Segments)-1].Archived,
	}
	saved, err := backup.SavedIn(c)
	if err != nil {
		return probeResult{Problem: err.Error(), Hint: "use the version of pgha that the lost cluster ran, or a newer one"}
	}
	if saved.Settings != nil {
		found.Saved = &saved
	}
	return probeResult{Found: found}
}

func restorablePeriods(c repo.Catalog) string {
	lines := []string{"choose another target, or check that the repository is complete"}
	for _, v := range c.Window(0).Intervals {
		lines = append(lines, fmt.Sprintf("--to-time can be from %s to %s",
			v.From.Add(time.Second).Format(time.RFC3339), v.To.Format(time.RFC3339)))
	}
	return strings.Join(lines, "\n")
}

// checkClusterLost returns an error if a member of the cluster responds, or if its archive still grows.
func (p *plan) checkClusterLost(ctx context.Context, progress io.Writer) error {
	const hint = "stop all of its hosts first; to add this host to it, use --join instead of --restore"
	r := p.restore
	urls := memberURLs(r.formerHosts)
	if r.Saved != nil {
		urls = append(urls, strings.TrimSuffix(r.Saved.Leader, "/patroni"))
	}
	if url := p.findRunning(ctx, urls, r.Backup.SystemID); url != "" {
		return flagError("restore", "", "cluster "+p.Cluster+" is still running at "+url, hint)
	}
	if rest := min(quietPeriod-time.Since(r.Archived), quietPeriod); rest > 0 {
		fmt.Fprintf(progress, "WAL was archived very recently. Checking for %.0f s that no more arrives...\n",
			rest.Seconds())
		if !wait.Sleep(ctx, rest) {
			return ctx.Err()
		}
	}
	now, err := p.findRestorePoint(ctx)
	if err == nil && now.LastSegment != r.LastSegment {
		return flagError("restore", "", "cluster "+p.Cluster+" is still running: it has just archived "+now.LastSegment,
			hint)
	}
	return err
}

func memberURLs(hosts []string) (urls []string) {
	for _, address := range endpoints(hosts, restPort) {
		urls = append(urls, "https://"+address)
	}
	return urls
}

// findRunning returns the first URL of a REST API whose member has the given database system, or "".
func (p *plan) findRunning(ctx context.Context, urls []string, system uint64) string {
	// Without the old token there is no CA. The request has no secret, and the response is only compared.
	configs := []*tls.Config{{InsecureSkipVerify: true}}
	if _, identity, err := p.identity(); err == nil && p.Token != "" {
		configs = append(configs, identity.ClientConfig())
	}
	results := make(chan string, len(urls)*len(configs))
	for _, url := range urls {
		for _, c := range configs {
			go func() {
				if systemAt(ctx, url, c) == strconv.FormatUint(system, 10) {
					results <- url
				} else {
					results <- ""
				}
			}()
		}
	}
	for range cap(results) {
		if url := <-results; url != "" {
			return url
		}
	}
	return ""
}

// systemAt returns the system identifier in a member's health check, or "" after any failure.
func systemAt(ctx context.Context, url string, c *tls.Config) string {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url+"/health", nil)
	if err != nil {
		return ""
	}
	client := http.Client{Timeout: aliveTimeout, Transport: &http.Transport{TLSClientConfig: c, DisableKeepAlives: true}}
	resp, err := client.Do(req)
	if err != nil {
		return ""
	}
	defer func() { _ = resp.Body.Close() }() // it was only read
	var status struct {
		SystemID string `json:"database_system_identifier"`
	}
	_ = json.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(&status) // another program may have the port
	return status.SystemID
}
