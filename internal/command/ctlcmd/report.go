package ctlcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/url"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/report"
)

// reportTimeout limits the collection. The parts are collected concurrently.
const reportTimeout = 45 * time.Second

func newReportCmd(a *app) *cobra.Command {
	var file string
	var parts bool
	cmd := &cobra.Command{
		Use:   "report [CLUSTER]",
		Short: "Write an archive for a bug report",
		Long: `Write an archive with the status, history, settings and findings of the cluster, the configuration
and recent logs of each member, and this host's journal of the last 24 hours. It works during an
outage too, and lists the parts that it could not collect.

Passwords, keys, tokens and the text of statements are removed. Addresses and the names of hosts,
roles and databases remain. Read the archive before you publish it.`,
		Example: `  pghactl report
  pghactl report --file /tmp/outage.tar.gz`,
		Args: optionalCluster(),
		RunE: func(cmd *cobra.Command, args []string) error { return a.runReport(cmd, args, file, parts) },
	}
	cmd.Flags().StringVar(&file, "file", "", "archive to create (default pgha-report-TIME.tar.gz)")
	cmd.Flags().BoolVar(&parts, "parts", false, "print the parts as JSON, for the kubectl plugin")
	cmd.Flags().Lookup("parts").Hidden = true
	return cmd
}

func (a *app) runReport(cmd *cobra.Command, args []string, file string, parts bool) error {
	s, err := a.global.resolveCluster(a.env, firstArg(args))
	if err != nil {
		return err
	}
	if parts {
		return encode(a.env.stdout, formatJSON, a.collectReport(cmd, s))
	}
	return a.writeReport(cmd, file, s.scope, func() (reportParts, error) { return a.collectReport(cmd, s), nil })
}

// reportParts is a complete report. A pod sends it to the kubectl plugin, which may be of another version.
type reportParts struct {
	Files      report.Files `json:"files"`
	Incomplete []string     `json:"incomplete"`
}

// writeReport creates the archive with the result of collect. It leaves no file if it fails.
func (a *app) writeReport(cmd *cobra.Command, file, cluster string, collect func() (reportParts, error)) error {
	dir := "pgha-report-" + a.env.now().UTC().Format("20060102-150405")
	file = cmp.Or(file, dir+".tar.gz")
	out, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return errhint.With(fmt.Errorf("could not create the archive: %w", err), "choose another path with --file")
	}
	a.env.infof("Collecting the report of cluster %s...", cluster)
	r, err := collect()
	if err != nil {
		return errors.Join(fmt.Errorf("could not collect the report: %w", err), out.Close(), os.Remove(file))
	}
	if err := errors.Join(r.Files.WriteArchive(out, dir, a.env.now()), out.Close(), cmd.Context().Err()); err != nil {
		return errors.Join(fmt.Errorf("could not write %s: %w", file, err), os.Remove(file))
	}
	view := map[string]any{"file": file, "files": slices.Sorted(maps.Keys(r.Files)), "incomplete": r.Incomplete}
	return a.print(view, func(w io.Writer) {
		fmt.Fprintf(w, "Wrote %s. Secrets were removed, but read it before you publish it.\n", file)
		if len(r.Incomplete) > 0 {
			paragraph(w, "", "These parts have errors, which are in errors.txt: "+strings.Join(r.Incomplete, ", "))
		}
	})
}

// collectedReport holds the parts of a report while they are collected.
type collectedReport struct {
	mu sync.Mutex
	reportParts
}

func (r *collectedReport) add(name, text string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if text != "" {
		r.Files[name] = text
	}
	if err != nil {
		r.Incomplete = append(r.Incomplete, name)
		r.Files["errors.txt"] += name + ": " + errhint.Text(err) + "\n"
	}
}

func (a *app) collectReport(cmd *cobra.Command, s settings) reportParts {
	ctx, cancel := context.WithTimeout(cmd.Context(), reportTimeout)
	defer cancel()
	r := &collectedReport{reportParts: reportParts{Files: report.Files{}, Incomplete: []string{}}}
	var wg sync.WaitGroup
	// The history has values of settings. Its table would break them into lines, where Redact does not recognize them.
	for name, command := range map[string]string{
		"list.txt": "list --extended", "list.json": "list -o json", "why.json": "why -o json", "why.txt": "why -v",
		"history.json": "history -o json", "settings.yml": "show-config", "doctor.txt": "doctor",
		"members.txt": "member list", "operations.txt": "operations list", "backups.txt": "backup list",
		"poolers.txt": "poolers", "version.txt": "version",
	} {
		wg.Go(func() {
			text, err := a.capture(ctx, append(strings.Fields(command), s.scope))
			if command == "show-config" && text != "" {
				text = report.Document(text)
			}
			if command == "doctor" && text != "" {
				err = nil // it only repeats that there are critical findings
			}
			r.add(name, text, err)
		})
	}
	wg.Go(func() { r.add("members", "", a.collectMembers(ctx, s.scope, r)) })
	var secrets []string
	if s.localAPI != "" { // this host is a member
		r.add("host/pgha.yml", report.ReadConfiguration(s.file), nil)
		if c, err := config.Load(s.file, a.env.environ); err == nil {
			secrets = report.Secrets(c)
		}
		//nolint:forbidigo // killing it on cancellation is safe
		if journal := exec.CommandContext(ctx, "journalctl", "--unit=pgha-*", "--since=-24h", "--lines=50000",
			"--output=short-iso-precise"); journal.Err == nil {
			text, err := journal.CombinedOutput()
			r.add("host/journal.log", report.Journal(string(text)), err)
		}
	}
	wg.Wait()
	slices.Sort(r.Incomplete)
	r.Files.Redact(secrets)
	return r.reportParts
}

// capture runs another command of pghactl with the same global flags, and returns its output.
func (a *app) capture(ctx context.Context, args []string) (string, error) {
	var out strings.Builder
	e := *a.env
	e.stdout, e.stderr = &out, new(strings.Builder)
	e.stdoutTTY, e.stderrTTY = false, false
	e.command = "" // it names the user's kubeconfig and context
	other := &app{env: &e}
	root := other.rootCmd()
	other.global = a.global
	root.SetArgs(args)
	err := root.ExecuteContext(ctx)
	return out.String(), err
}

func (a *app) collectMembers(ctx context.Context, name string, r *collectedReport) error {
	s, c, err := a.openOrDiscover(ctx, name)
	if err != nil {
		return err
	}
	defer s.close()
	var wg sync.WaitGroup
	for _, m := range c.Members {
		wg.Go(func() {
			dir := "members/" + url.PathEscape(m.Name) // without the store, the name may be a URL
			files, err := report.Fetch(s.UnlessLost(ctx, c, m), s.Client, m, reportTimeout/3)
			r.add(dir, "", err)
			for file, text := range files {
				r.add(path.Join(dir, path.Base(file)), text, nil)
			}
		})
	}
	wg.Wait()
	return nil
}
