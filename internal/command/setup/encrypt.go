package setup

import (
	"cmp"
	"crypto/rand"
)

const (
	cipherType, cipherPass = "repo1-cipher-type", "repo1-cipher-pass" //nolint:gosec // names of options
	passphraseVariable     = variablePrefix + "REPO1_CIPHER_PASS"
	passphraseHint         = "for encrypted backups, use --token or export their passphrase as " + passphraseVariable
)

// completeCipher adds pgBackRest's options for --encrypt-backups, or for a passphrase in the environment. A generated
// passphrase does not derive from the token's secret: that can be rotated, but a repository keeps its passphrase.
func (p *plan) completeCipher() error {
	if p.EncryptBackups && p.BackupOptions[cipherPass] == "" {
		if p.Backup == "" {
			return flagError("encrypt-backups", "", "requires --backup", "add a location, such as --backup /mnt/backups")
		}
		if p.Token != "" || p.existing != nil {
			return flagError("encrypt-backups", "", "this cluster's repository is not encrypted, and cannot be converted",
				"omit the flag; to move to an encrypted repository, see docs/how-to/backups.md")
		}
		p.BackupOptions[cipherPass] = rand.Text()
	}
	// pgBackRest would ignore a passphrase without a type.
	if p.existing == nil && p.BackupOptions[cipherPass] != "" && p.backup.PgBackRest.Global[cipherType] == "" {
		p.BackupOptions[cipherType] = cmp.Or(p.BackupOptions[cipherType], "aes-256-cbc")
	}
	return nil
}

// backupNotes returns what the operator must keep for a restore, and what clients need after one.
func (p *plan) backupNotes() (text string) {
	if p.first && p.Restore && p.Token == "" {
		text += "\nThis is a new token, so clients need the new " + p.CAFile + ".\n"
	}
	if p.BackupOptions[cipherPass] != "" {
		return text + "\nThe backups are encrypted. Keep the token outside the cluster, or the passphrase in\n" +
			backupOptionsFile + ": without one of them, nothing can be restored. Give it to\n" +
			"\"pgha-agent init --restore\" with --token, or as " + passphraseVariable + ".\n"
	}
	if p.Backup != "" {
		text += "\nKeep the token outside the cluster, for \"pgha-agent init --restore\" after the loss of all hosts.\n"
	}
	return text
}
