package setup

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
)

const (
	variablePrefix = "PGBACKREST_"

	cipherType         = "repo1-cipher-type"
	cipherPass         = "repo1-cipher-pass" //nolint:gosec // the name of an option
	passphraseVariable = variablePrefix + "REPO1_CIPHER_PASS"
	passphraseHint     = "for encrypted backups, use --token or export their passphrase as " + passphraseVariable
)

// parseBackupOptions returns the options of the repositories in a configuration file of pgBackRest.
func parseBackupOptions(text string) map[string]string {
	options := map[string]string{}
	for line := range strings.Lines(text) {
		name, value, _ := strings.Cut(line, "=")
		name = strings.TrimSpace(name)
		value = strings.TrimSpace(value)
		if hostfile.IsRepositoryOption(name, value) {
			options[name] = value
		}
	}
	return options
}

// takeBackupOptions adds pgBackRest's variables for the repositories to the options from the token.
func takeBackupOptions(h *hostfile.Host, backups config.Backup, o Options, environ []string) error {
	tool := backups.PgBackRest
	if tool == nil {
		h.BackupOptions = nil
		return checkEncryption(h, o)
	}
	options := map[string]string{}
	maps.Copy(options, h.BackupOptions)
	// pgBackRest rejects an option that two files set.
	maps.DeleteFunc(options, func(name, _ string) bool { return tool.Global[name] != "" })
	for _, variable := range environ {
		name, value, _ := strings.Cut(variable, "=")
		option := strings.ReplaceAll(strings.ToLower(strings.TrimPrefix(name, variablePrefix)), "_", "-")
		switch {
		case !slices.ContainsFunc(tool.Repos, func(r config.PgBackRestRepo) bool {
			return strings.HasPrefix(name, variablePrefix+strings.ToUpper(r.Name)+"_")
		}):
		case !hostfile.IsRepositoryOption(option, value):
			return errhint.With(fmt.Errorf("%s: expected a single line that is not empty", name),
				"correct or unset the variable")
		case tool.Global[option] != "":
			return errhint.With(fmt.Errorf("%s: --backup already sets this option to %q", name, tool.Global[option]),
				"unset the variable; you can change pgha.backup later with pghactl edit-config")
		default:
			options[option] = value
		}
	}
	// The passphrase does not derive from the token's secret: that can be rotated, but a repository keeps its passphrase.
	if o.EncryptBackups && o.Token == "" {
		options[cipherPass] = cmp.Or(options[cipherPass], rand.Text())
	}
	// pgBackRest would ignore a passphrase without a type.
	if options[cipherPass] != "" && tool.Global[cipherType] == "" {
		options[cipherType] = cmp.Or(options[cipherType], "aes-256-cbc")
	}
	h.BackupOptions = options
	return checkEncryption(h, o)
}

// checkEncryption refuses --encrypt-backups unless the backups are encrypted.
func checkEncryption(h *hostfile.Host, o Options) error {
	switch {
	case !o.EncryptBackups || h.BackupOptions[cipherPass] != "":
		return nil
	case !h.HasBackups():
		return errhint.Flag("encrypt-backups", "", "requires --backup", "add a location, such as --backup /mnt/backups")
	}
	return errhint.Flag("encrypt-backups", "", "this cluster's repository is not encrypted, and cannot be converted",
		"omit the flag; to move to an encrypted repository, see /usr/share/doc/pgha/docs/how-to/backups.md")
}
