package config

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// StanzaFor returns the name under which a cluster's files are stored in each repository.
func (p PgBackRest) StanzaFor(scope string) string {
	return cmp.Or(p.Stanza, regexp.MustCompile(`[^A-Za-z0-9_.-]`).ReplaceAllString(scope, "_"))
}

// expandLocation turns the location in b.To into repo1.
func (p *backupParser) expandLocation(b *Backup) {
	u := p.location("to", b.To)
	if u == nil {
		return
	}
	if b.PgBackRest == nil {
		b.PgBackRest = &PgBackRest{}
	}
	tool := b.PgBackRest
	if len(tool.Repos) > 0 {
		p.bad("to", b.To, "given together with pgbackrest.repos: keep one")
		return
	}
	repo := PgBackRestRepo{
		Name: "repo1", Schedules: BackupSchedules{Full: defaultFullSchedule, Differential: defaultDifferentialSchedule},
	}
	// Bundling stores small files together, which makes a backup of many tables much faster.
	options := map[string]string{"repo1-path": path.Join("/", u.Path), "repo1-bundle": "y"}
	query := u.Query()
	switch u.Scheme {
	case "s3":
		region := cmp.Or(query.Get("region"), "us-east-1")
		repo.S3 = &S3Storage{u.Host, cmp.Or(query.Get("endpoint"), "s3."+region+".amazonaws.com"), region}
		if query.Has("endpoint") { // compatible stores rarely have a DNS name for each bucket
			options["repo1-s3-uri-style"] = "path"
		}
		query.Del("region")
		query.Del("endpoint")
	case "gs":
		repo.GCS = &GCSStorage{u.Host}
	case "azblob":
		repo.Azure = &AzureStorage{u.Host}
	default:
		repo.Volume = &VolumeStorage{}
	}
	if len(query) > 0 {
		p.bad("to", b.To, "only s3 URLs take parameters, region and endpoint: put other options into pgbackrest.global")
	}
	maps.Copy(options, tool.Global)
	tool.Global, tool.Repos = options, []PgBackRestRepo{repo}
}

func (p *backupParser) pgBackRest(tool *PgBackRest) {
	if tool.Stanza != "" && !regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]*$`).MatchString(tool.Stanza) {
		p.bad("pgbackrest.stanza", tool.Stanza, "expected a name of letters, digits, dots, hyphens and underscores")
	}
	tool.Include = cmp.Or(tool.Include, "/etc/pgbackrest/conf.d")
	if !filepath.IsAbs(tool.Include) {
		p.bad("pgbackrest.include", tool.Include, "expected an absolute path")
	}
	if len(tool.Repos) == 0 {
		p.bad("pgbackrest.repos", "",
			"missing: add a repository, such as {name: repo1, volume: {path: /var/lib/pgbackrest}}")
		return
	}
	if tool.Global == nil {
		tool.Global = map[string]string{}
	}
	p.pgBackRestOptions(tool)
	var names []string
	for i, repo := range tool.Repos {
		key := fmt.Sprintf("pgbackrest.repos[%d]", i)
		if !regexp.MustCompile(`^repo[1-4]$`).MatchString(repo.Name) || slices.Contains(names, repo.Name) {
			p.bad(key+".name", repo.Name, "expected repo1, repo2, repo3 or repo4, each at most once")
			continue
		}
		names = append(names, repo.Name)
		p.cron(key+".schedules.full", repo.Schedules.Full)
		p.cron(key+".schedules.differential", repo.Schedules.Differential)
		p.cron(key+".schedules.incremental", repo.Schedules.Incremental)
		p.storage(key, repo, tool.Global)
	}
}

// pgBackRestOptions checks the options as the user wrote them. pgBackRest itself validates their names and values.
func (p *backupParser) pgBackRestOptions(tool *PgBackRest) {
	for _, name := range sortedKeys(tool.Global) {
		key, value := "pgbackrest.global."+name, tool.Global[name]
		repo := regexp.MustCompile(`^repo\d+`).FindString(name)
		switch {
		case !regexp.MustCompile(`^[a-z][a-z0-9-]*$`).MatchString(name):
			p.bad(key, "", "expected the name of a pgBackRest option, such as repo1-retention-full")
		case IsSecretName(name), strings.HasSuffix(name, "-gcs-key") && !filepath.IsAbs(value):
			variable := "PGBACKREST_" + strings.ToUpper(strings.ReplaceAll(name, "-", "_"))
			p.secret(key, "set "+variable+" in the agent's environment, or put it into a file in "+tool.Include)
		case value == "" || strings.ContainsAny(value, "\r\n\x00"):
			p.bad(key, value, "expected a single line that is not empty")
		case regexp.MustCompile(`^(pg\d+-.*|stanza|config.*|backup-standby|recovery-option|type)$`).MatchString(name):
			p.bad(key, value, "pgha controls this option: remove it")
		case name == "archive-push-queue-max":
			p.bad(key, value, "it drops WAL without a report: use %s.drop_wal_below", p.path)
		case repo != "" && !slices.ContainsFunc(tool.Repos, func(r PgBackRestRepo) bool { return r.Name == repo }):
			p.bad(key, value, "pgbackrest.repos has no %s: add it, or remove the option", repo)
		case value == "true", value == "false": // unquoted in YAML
			tool.Global[name] = map[string]string{"true": "y", "false": "n"}[value]
		}
	}
}

// storage adds the options that describe the storage of repo to global. Options that are already there take precedence.
func (p *backupParser) storage(key string, repo PgBackRestRepo, global map[string]string) {
	options, kinds := map[string]string{"path": "/pgbackrest/" + repo.Name}, 0 // the default path is PGO's
	if s := repo.S3; s != nil {
		kinds++
		options["type"] = "s3"
		options["s3-bucket"] = s.Bucket
		options["s3-endpoint"] = s.Endpoint
		options["s3-region"] = s.Region
		if strings.HasPrefix(s.Endpoint, "http://") {
			p.bad(key+".s3.endpoint", s.Endpoint, "pgBackRest requires TLS: use HOST or HOST:PORT of an HTTPS endpoint")
		}
	}
	if s := repo.GCS; s != nil {
		kinds++
		options["type"], options["gcs-bucket"] = "gcs", s.Bucket
	}
	if s := repo.Azure; s != nil {
		kinds++
		options["type"], options["azure-container"] = "azure", s.Container
	}
	if s := repo.Volume; s != nil {
		kinds++
		options["path"] = cmp.Or(s.Path, options["path"])
	}
	if kinds != 1 {
		p.bad(key, "", "expected exactly one of s3, gcs, azure and volume")
		return
	}
	for _, name := range sortedKeys(options) {
		option := repo.Name + "-" + name
		global[option] = cmp.Or(global[option], options[name])
		if global[option] == "" || strings.ContainsAny(global[option], "\r\n\x00") {
			p.bad(key+"."+strings.Replace(name, "-", ".", 1), global[option],
				"expected a single line that is not empty")
		}
	}
	if dir := global[repo.Name+"-path"]; !path.IsAbs(dir) || path.Clean(dir) != dir {
		p.bad(key, dir, "expected an absolute path without a trailing slash")
	}
}
