package setup

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// This file rebuilds the token on a host that is already set up.

// findToken returns the first secret in text that has the form of token.String.
func findToken(text string) (token, bool) {
	for _, m := range regexp.MustCompile(tokenPrefix+`-(\w+)-\w+`).FindAllStringSubmatch(text, -1) {
		if t := (token{m[1]}); t.String() == m[0] {
			return t, true
		}
	}
	return token{}, false
}

// interruptedToken returns the secret of a run that was interrupted before it wrote the configuration. The secret of an
// earlier installation differs in having a CA certificate next to it.
func (p *plan) interruptedToken() (token, bool) {
	text, err := readOwnFile(p.SecretFile)
	if err != nil || exists(p.CAFile) {
		return token{}, false
	}
	return findToken(string(text))
}

func (p *plan) resumesSecret() bool {
	t, ok := p.interruptedToken()
	return ok && t == p.token
}

// secretText returns the content of the secret file, or "" if it cannot be read.
func (p *plan) secretText() string {
	text, _ := fsutil.ReadSmall(p.SecretFile, fsutil.SmallFileMax)
	return string(text)
}

// restoreToken sets the token from the secret file, and checks --token against it. If that file has another kind of
// secret after a manual rotation, the token comes from the flag.
func (p *plan) restoreToken() error {
	var found bool
	p.token, found = findToken(p.secretText())
	if p.Token == "" {
		if !found {
			return flagError("token", "", "required, because "+p.SecretFile+" has no secret that pgha-agent init generated",
				"pass the token with which this host was set up")
		}
		return nil
	}
	given, choices, err := tokenFlag(p.Token)
	if err != nil {
		return err
	}
	derivesPassword := slices.ContainsFunc([]string{"restapi", "superuser", "replication", "pooler"},
		func(account string) bool { return strings.Contains(string(p.existing), given.password(account)) })
	if found && given != p.token || !found && !derivesPassword {
		return flagError("token", "", p.Config+" already exists and belongs to another cluster", tokenHint)
	}
	p.token, p.Pooler = given, p.Pooler || choices.Pooler
	return nil
}

// storedChoices returns the choices in the cluster's settings: those that the agent has saved, or the bootstrap section
// before the cluster is up.
func (p *plan) storedChoices(c *config.Config) Choices {
	parse := func(text []byte) (choices Choices, ok bool) {
		var settings clusterSettings
		ok = json.Unmarshal(text, &settings) == nil
		choices.takeSettings(settings)
		return choices, ok
	}
	var choices Choices
	var text []byte
	if !followsRestore(c) {
		text, _ = json.Marshal(c.Bootstrap.DCS) //nolint:errchkjson // the agent stores it as JSON too
		choices, _ = parse(text)
	} else { // a later host of a restore, whose command has the token
		_, choices, _ = parseToken(p.Token)
		choices.Hosts = nil
		choices.storedClients = config.Clients{Proxy: true, VIP: choices.VIP, DNSName: choices.DNSName}
	}
	// The command that set up this host remains valid after a change of the settings.
	if p.SynchronousMode == choices.SynchronousMode {
		p.SynchronousMode = ""
	}
	if p.Backup == choices.Backup {
		p.Backup = ""
	}
	text, _ = readPostgresFile(filepath.Join(c.Pgha.StateDir, config.SavedDynamicFile))
	if current, ok := parse(text); ok {
		choices = current
	}
	if choices.Backup != "" {
		choices.BackupOptions = storedBackupOptions(backupOptionsFile)
	}
	return choices
}

// storedBackupOptions is the inverse of plan.backupOptionsText. It returns nil if the file is missing.
func storedBackupOptions(path string) (options map[string]string) {
	text, _ := os.ReadFile(path)
	for _, m := range regexp.MustCompile(`(?m)^(repo1-[\w-]+)=(.+)$`).FindAllStringSubmatch(string(text), -1) {
		if options == nil {
			options = map[string]string{}
		}
		options[m[1]] = m[2]
	}
	return options
}

// installedVersion returns the major version of the data or, before the first start, of the programs. It returns zero
// if neither is known.
func installedVersion(c *config.Config) int {
	version, _ := readPostgresFile(filepath.Join(c.PostgreSQL.DataDir, "PG_VERSION"))
	if major, err := strconv.Atoi(strings.TrimSpace(string(version))); err == nil {
		return major
	}
	owner, err := proc.Unprivileged()
	if err != nil {
		return 0
	}
	major, _ := proc.MajorVersionAs(context.Background(), owner, filepath.Join(c.PostgreSQL.BinDir, "postgres"))
	return major
}
