package config

import (
	"cmp"
	"fmt"
	"maps"
	"net/url"
	"path"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/redact"
)

const (
	keyBackup  = "backup"
	backupPath = pghaSection + "." + keyBackup
)

// Default schedules, in UTC.
const (
	defaultFullSchedule         = "0 2 * * 0"
	defaultDifferentialSchedule = "0 2 * * 1-6"
	defaultDailySchedule        = "0 2 * * *"
	defaultVerifySchedule       = "0 5 * * 6"
)

// ParseBackup parses a value with the syntax of pgha.backup, as decoded from JSON or YAML. path names it in messages.
// The error is of type Problems.
func ParseBackup(path string, v any) (Backup, error) {
	r := &dynamicReader{}
	b := r.backupSection(path, v)
	for _, w := range r.warnings {
		if w.Kind == Harmful {
			r.fatal = append(r.fatal, w)
		}
	}
	return b, r.fatal.err()
}

// checkArchiving refuses the parameters that would compete with pgha.backup for archiving WAL.
func (r *dynamicReader) checkArchiving(d *Dynamic) {
	if !d.Backup.Archives() {
		return
	}
	for _, name := range []string{"archive_command", "archive_library"} {
		if d.PostgreSQL.Parameters[name] != "" {
			r.note(Harmful, "postgresql.parameters."+name,
				backupPath+" archives WAL itself: remove "+name+" in the same edit")
		}
	}
}

// backupSection makes every invalid value fatal, because ignoring the section would silently stop WAL archiving.
func (r *dynamicReader) backupSection(path string, v any) Backup {
	if v == nil {
		return Backup{}
	}
	var b Backup
	s := bind(path, &b)
	s.setDefaults()
	p := backupParser{path: path}
	if text, ok := v.(string); ok {
		v, p.oneLine = map[string]any{"to": text}, true
	}
	d := newDecoder()
	d.unknownKey = func(section, key string, _ *node, siblings []string) {
		if why := operatorKey(strings.TrimPrefix(section, path+"."), key); why != "" {
			r.note(Ignored, join(section, key), why)
		} else {
			r.note(Harmful, join(section, key), expectedKeys(key, siblings))
		}
	}
	d.structure(s, fromAny(v))
	p.problems = d.problems
	if len(p.problems) == 0 {
		p.complete(&b)
	}
	r.fatal = append(r.fatal, p.problems...)
	return b
}

// operatorKey returns why a key of PGO's spec.backups.pgbackrest has no effect, or "" if it is no such key.
func operatorKey(section, key string) string {
	switch {
	case strings.HasSuffix(section, "].volume") && key == "volumeClaimSpec":
		return "mount a volume that all members share at the repository's path"
	case section != "pgbackrest":
		return ""
	case key == "configuration":
		return "put these files into the directory pgbackrest.include"
	case key == "manual":
		return "use pghactl backup now"
	case key == "restore":
		return "use pghactl restore"
	case slices.Contains([]string{"image", "jobs", "log", "metadata", "repoHost", "sidecars"}, key):
		return "pgBackRest runs next to PostgreSQL"
	}
	return ""
}

// walReserve decodes "never", a percentage or a size.
func (d *decoder) walReserve(path string, n *node, v reflect.Value) {
	var r WALReserve
	valid := true
	if number, isPercent := strings.CutSuffix(n.text, "%"); isPercent {
		r.Percent, _ = strconv.Atoi(strings.TrimSpace(number))
		valid = r.Percent >= 1 && r.Percent <= 90
	} else if n.text == "never" {
		r.Never = true
	} else {
		size, err := pgoptions.ParseBytes(n.text, 1)
		r.Bytes, valid = Bytes(size), err == nil && size >= 1<<20
	}
	if !valid {
		d.bad(path, n, "expected a percentage from 1% to 90%, a size such as 2GB, or never")
		return
	}
	v.Set(reflect.ValueOf(r))
}

// backupParser validates a decoded section and fills in its defaults.
type backupParser struct {
	path     string
	oneLine  bool // the section is only a location
	problems Problems
}

func (p *backupParser) bad(key, value, format string, args ...any) {
	problem := Problem{Path: join(p.path, key), Want: fmt.Sprintf(format, args...)}
	if p.oneLine {
		problem.Path = p.path
	}
	if value != "" {
		problem.Value = quoteValue(value)
	}
	p.problems = append(p.problems, problem)
}

// secret reports a secret without repeating it.
func (p *backupParser) secret(key, remedy string) {
	p.bad(key, "", "a secret must not be stored in the dynamic configuration, which GET /config shows to everyone: %s",
		remedy)
}

func (p *backupParser) complete(b *Backup) {
	if b.WALG != nil && (b.PgBackRest != nil || b.To != "") {
		p.bad("wal-g", "", "only one tool can archive WAL: remove either wal-g, or pgbackrest and to")
		return
	}
	if b.To != "" {
		if p.expandLocation(b); len(p.problems) > 0 {
			return
		}
	}
	if b.PgBackRest != nil {
		p.pgBackRest(b.PgBackRest)
	}
	if b.WALG != nil {
		p.walG(b.WALG)
	}
	if b.Logical != nil {
		p.logical(b.Logical)
	}
	if b.Verify != nil {
		p.schedule("verify", &b.Verify.Schedule, defaultVerifySchedule)
		if !b.Archives() {
			p.bad("verify", "", "there are no backups to verify: add to, pgbackrest or wal-g")
		}
	}
}

func (p *backupParser) cron(key, line string) {
	const example = `expected five fields (minute, hour, day, month, weekday), such as "0 2 * * *"`
	if line == "" {
		return
	}
	if _, err := parseCron(line); err != nil {
		p.bad(key, line, "invalid cron line (%v): %s", err, example)
	} else if (Schedule{Cron: line}).Next(time.Unix(0, 0)).IsZero() {
		p.bad(key, line, "this date does not exist: %s", example)
	}
}

func (p *backupParser) schedule(section string, s *Schedule, defaultLine string) {
	switch {
	case !s.IsSet():
		s.Cron = defaultLine
	case s.Cron != "" && s.Interval != 0:
		p.bad(section+".interval", s.Interval.String(), "given together with schedule: keep one")
	case s.Cron == "" && s.Interval < time.Second:
		p.bad(section+".interval", s.Interval.String(), "expected a time such as 6h")
	default:
		p.cron(section+".schedule", s.Cron)
	}
}

// location parses an absolute path or a bucket URL. A path gets the scheme file. It returns nil after a problem.
func (p *backupParser) location(key, text string) *url.URL {
	if filepath.IsAbs(text) {
		return &url.URL{Scheme: "file", Path: filepath.Clean(text)}
	}
	u, err := url.Parse(text)
	atOnlyInPath := err == nil && u.User == nil && strings.Contains(u.Path, "@")
	hasSecret := strings.Contains(text, "@") && !atOnlyInPath
	if err == nil {
		for name := range u.Query() {
			hasSecret = hasSecret || redact.IsSecretName(name) || name == "sig"
		}
	}
	switch {
	case hasSecret:
		p.secret(key, "remove the credentials from the URL and set them in the agent's environment")
	case err == nil && (isDirectoryURL(u) || isBucketURL(u)):
		return u
	default:
		p.bad(key, text,
			"expected an absolute path, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or azblob://CONTAINER/PREFIX")
	}
	return nil
}

func isDirectoryURL(u *url.URL) bool {
	return u.Scheme == "file" && u.Host == "" && filepath.IsAbs(u.Path)
}

func isBucketURL(u *url.URL) bool {
	return slices.Contains([]string{"s3", "gs", "azblob"}, u.Scheme) && u.Host != ""
}

var (
	variableName    = regexp.MustCompile(`^[A-Z_][A-Z0-9_]*$`)
	urlWithPassword = regexp.MustCompile(`://[^/@]*:[^/@]*@`)
	storageVariable = regexp.MustCompile(`^(AWS|S3|GCS|GOOGLE|AZURE|OS|SSH|TOTAL)_`)
)

func (p *backupParser) walG(w *WALG) {
	p.schedule("wal-g", &w.Schedule, defaultDailySchedule)
	for _, name := range sortedKeys(w.Env) {
		key := "wal-g.env." + name
		switch {
		case !variableName.MatchString(name):
			p.bad(key, "", "expected the name of an environment variable, such as WALG_S3_PREFIX")
		case redact.IsSecretName(name), urlWithPassword.MatchString(w.Env[name]):
			p.secret(key, "set "+name+" in the agent's environment")
		case !strings.HasPrefix(name, "WAL") &&
			!storageVariable.MatchString(name):
			p.bad(key, "", "not a setting of WAL-G or its storage: set it in the agent's environment")
		case strings.ContainsAny(w.Env[name], "\r\n\x00"):
			p.bad(key, w.Env[name], "expected a single line")
		}
	}
}

func (p *backupParser) logical(l *LogicalBackup) {
	p.schedule("logical", &l.Schedule, defaultDailySchedule)
	p.location("logical.to", l.To)
}

// ExpandBackup rewrites "pgha.backup: LOCATION" in a decoded dynamic configuration as a section with the key "to". Call
// it before setting another key of that section, which would otherwise replace the location and so end the backups.
func ExpandBackup(doc map[string]any) {
	section, _ := doc[pghaSection].(map[string]any)
	if location, ok := section[keyBackup].(string); ok {
		section[keyBackup] = map[string]any{"to": location}
	}
}

// withExpandedBackup is like ExpandBackup, but returns a shallow copy and leaves doc unchanged.
func withExpandedBackup(doc map[string]any) map[string]any {
	doc = maps.Clone(doc)
	if section, ok := doc[pghaSection].(map[string]any); ok {
		doc[pghaSection] = maps.Clone(section)
	}
	ExpandBackup(doc)
	return doc
}

// extendsBackup reports whether doc has pgha.backup as a section without any of the alternatives to the key "to".
func extendsBackup(doc map[string]any) bool {
	section, _ := doc[pghaSection].(map[string]any)
	backup, isSection := section[keyBackup].(map[string]any)
	pgBackRest, _ := backup["pgbackrest"].(map[string]any)
	return isSection && backup["wal-g"] == nil && pgBackRest["repos"] == nil
}

var notInStanza = regexp.MustCompile(`[^A-Za-z0-9_.-]`)

// StanzaFor returns the name under which a cluster's files are stored in each repository.
func (p PgBackRest) StanzaFor(scope string) string {
	return cmp.Or(p.Stanza, notInStanza.ReplaceAllString(scope, "_"))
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

var (
	stanzaName     = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]*$`)
	repositoryName = regexp.MustCompile(`^repo[1-4]$`)
)

func (p *backupParser) pgBackRest(tool *PgBackRest) {
	if tool.Stanza != "" && !stanzaName.MatchString(tool.Stanza) {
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
		if !repositoryName.MatchString(repo.Name) || slices.Contains(names, repo.Name) {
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

var (
	repositoryPrefix         = regexp.MustCompile(`^repo\d+`)
	pgBackRestOption         = regexp.MustCompile(`^[a-z][a-z0-9-]*$`)
	reservedPgBackRestOption = regexp.MustCompile(`^(pg\d+-.*|stanza|config.*|backup-standby|recovery-option|type)$`)
)

// pgBackRestOptions checks the options as the user wrote them. pgBackRest itself validates their names and values.
func (p *backupParser) pgBackRestOptions(tool *PgBackRest) {
	for _, name := range sortedKeys(tool.Global) {
		key, value := "pgbackrest.global."+name, tool.Global[name]
		repo := repositoryPrefix.FindString(name)
		switch {
		case !pgBackRestOption.MatchString(name):
			p.bad(key, "", "expected the name of a pgBackRest option, such as repo1-retention-full")
		case redact.IsSecretName(name), strings.HasSuffix(name, "-gcs-key") && !filepath.IsAbs(value):
			variable := "PGBACKREST_" + strings.ToUpper(strings.ReplaceAll(name, "-", "_"))
			p.secret(key, "set "+variable+" in the agent's environment, or put it into a file in "+tool.Include)
		case value == "" || strings.ContainsAny(value, "\r\n\x00"):
			p.bad(key, value, "expected a single line that is not empty")
		case reservedPgBackRestOption.MatchString(name):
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
