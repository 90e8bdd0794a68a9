package stack

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/redact"
)

var archivePush = regexp.MustCompile(
	`^(?:/[\w/.-]*/)?pgbackrest((?:\s+(?:--(?:stanza|config|log-level-\w+)[= ][\w/.-]+|archive-push|%p|"%p"|'%p'))+)\s*$`)

// ParseArchiveCommand returns the stanza and any configuration file of an archive_command that only calls pgBackRest.
// stanza is empty for any other command.
func ParseArchiveCommand(command string) (stanza, file string) {
	match := archivePush.FindStringSubmatch(command)
	if match == nil {
		return "", ""
	}
	options := commandOptions(match[1])
	return options["stanza"], options["config"]
}

// Repositories is the translation of pgBackRest's configuration for one stanza.
type Repositories struct {
	stanza  string
	options map[string]string
	dropped []string
	// Secrets holds the options that must not be in the cluster's settings, and SecretLines their lines in the file.
	Secrets     map[string]string
	SecretLines []string
	// schedules holds the schedule for each repository and type.
	schedules map[string]map[string]string
}

var (
	repositoryOption = regexp.MustCompile(`^(repo[1-4])-(.*)$`)
	// storageOption matches the options that pgha always writes, and that pgBackRest rejects in a second file.
	storageOption = regexp.MustCompile(`^(repo\d-(path|type|s3-(bucket|endpoint|region)|gcs-bucket|azure-container)|pg\d+-.*)$`)

	keptBackupOptions = []string{
		"compress-type", "compress-level", "process-max", "start-fast", "archive-timeout", "archive-copy", "expire-auto",
		"buffer-size", "io-timeout", "db-timeout", "protocol-timeout",
	}
)

// currentName returns the name of an option for the one that pgBackRest had before it supported several repositories.
func currentName(name string) string {
	if strings.HasPrefix(name, "retention-") {
		return "repo1-" + name
	}
	if rest, old := strings.CutPrefix(name, "repo-"); old {
		return "repo1-" + rest
	}
	return name
}

// ParsePgBackRest reads the main configuration file. included is the content of the files in conf.d, which pgha's
// pgBackRest reads too. The error is the reason why pgha cannot take over the backups.
func ParsePgBackRest(text, included, stanza string) (*Repositories, error) {
	r := &Repositories{
		stanza: stanza, options: map[string]string{}, Secrets: map[string]string{}, schedules: map[string]map[string]string{},
	}
	entries := parseINI(text)
	// A later section takes precedence. The retention can be in the section of either command that applies it.
	for _, section := range []string{"global", "global:expire", "global:backup", stanza, stanza + ":expire", stanza + ":backup"} {
		for _, e := range entries {
			if e.section == section {
				r.take(currentName(e.name), e)
			}
		}
	}
	for _, e := range parseINI(included) {
		if _, set := r.options[currentName(e.name)]; set || storageOption.MatchString(currentName(e.name)) {
			return nil, fmt.Errorf("a file in conf.d sets %s", e.name)
		}
	}
	for _, name := range r.names() {
		if r.options[name+"-host"] != "" {
			return nil, errors.New("a repository host runs them")
		}
		if kind := cmp.Or(r.options[name+"-type"], "posix"); storageKeys[kind] == nil {
			return nil, fmt.Errorf("%s has the type %s", name, kind)
		}
	}
	otherStanza := slices.ContainsFunc(entries, func(e iniEntry) bool {
		name, _, _ := strings.Cut(e.section, ":")
		return name != "global" && name != stanza
	})
	if otherStanza && len(r.Secrets) > 0 {
		return nil, errors.New("another stanza may need the credentials in the same file")
	}
	return r, nil
}

func (r *Repositories) take(name string, e iniEntry) {
	switch {
	case strings.HasPrefix(name, "pg") || strings.HasPrefix(name, "log-"):
	case !repositoryOption.MatchString(name) && !slices.Contains(keptBackupOptions, name):
		r.dropped = append(r.dropped, name)
	case redact.IsSecretName(name), strings.HasSuffix(name, "-gcs-key"):
		r.Secrets[name] = e.value
		r.SecretLines = append(r.SecretLines, e.line)
	default:
		r.options[name] = e.value
	}
}

// names returns the repositories. Without any option, pgBackRest uses repo1.
func (r *Repositories) names() []string {
	names := map[string]bool{}
	for option := range r.options {
		if match := repositoryOption.FindStringSubmatch(option); match != nil {
			names[match[1]] = true
		}
	}
	if len(names) == 0 {
		return []string{"repo1"}
	}
	return slices.Sorted(maps.Keys(names))
}

// storageKeys has, for each type of repository, its section in pgha's settings and the keys of that section.
var storageKeys = map[string][]string{
	"posix": {"volume"}, "s3": {"s3", "bucket", "endpoint", "region"}, "gcs": {"gcs", "bucket"}, "azure": {"azure", "container"},
}

func (r *Repositories) path(name string) string {
	return path.Clean(cmp.Or(r.options[name+"-path"], "/var/lib/pgbackrest"))
}

// Catalogs returns the paths of the lists of backups in the repositories that are directories.
func (r *Repositories) Catalogs() (paths []string) {
	for _, name := range r.names() {
		if cmp.Or(r.options[name+"-type"], "posix") == "posix" {
			paths = append(paths, path.Join(r.path(name), "backup", r.stanza, "backup.info"))
		}
	}
	return paths
}

// Schedule makes pgha take the backups of a job, whose times are in the given zone, or in UTC for "". It returns false if
// another job already has that repository and type.
func (r *Repositories) Schedule(job Job, zone string) bool {
	schedule := job.Schedule
	if zone != "" {
		schedule = "CRON_TZ=" + zone + " " + schedule
	}
	if r.schedules[job.Repo] == nil {
		r.schedules[job.Repo] = map[string]string{}
	}
	own := r.schedules[job.Repo]
	own[job.Type] = cmp.Or(own[job.Type], schedule)
	return own[job.Type] == schedule
}

// Section returns the setting pgha.backup.pgbackrest.
func (r *Repositories) Section() map[string]any {
	global := maps.Clone(r.options)
	var repos []any
	for _, name := range r.names() {
		keys := storageKeys[cmp.Or(global[name+"-type"], "posix")]
		storage := map[string]string{}
		for _, key := range keys[1:] {
			option := name + "-" + keys[0] + "-" + key
			storage[key] = global[option]
			delete(global, option)
		}
		delete(global, name+"-type")
		global[name+"-path"] = r.path(name)
		repo := map[string]any{"name": name, keys[0]: storage}
		if schedules := r.schedules[name]; schedules != nil {
			repo["schedules"] = schedules
		}
		repos = append(repos, repo)
	}
	return map[string]any{"stanza": r.stanza, "global": global, "repos": repos}
}

// Describe adds what the repositories keep to f.
func (r *Repositories) Describe(f *Findings) {
	if len(r.dropped) > 0 {
		f.Note(Dropped, "pgBackRest's %s, for which pgha has its own defaults.", strings.Join(r.dropped, ", "))
	}
	for _, name := range r.names() {
		var retention []string
		for _, option := range slices.Sorted(maps.Keys(r.options)) {
			if strings.HasPrefix(option, name+"-retention-") {
				retention = append(retention, option+"="+r.options[option])
			}
		}
		f.Note(Kept, "The backups of stanza %s in %s (%s), with the retention %s.", r.stanza, name, r.path(name),
			cmp.Or(strings.Join(retention, ", "), "unset"))
	}
}
