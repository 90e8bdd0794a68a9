package election

import (
	"strings"
	"testing"
)

// storedBackups parses names such as "F1 d2 | F3". F is a full backup and d a differential one. pgha did not take those
// that end in x. Those before the bar are old.
func storedBackups(text string) (all []StoredBackup) {
	old, recent, _ := strings.Cut(text, "|")
	for i, name := range strings.Fields(old + recent) {
		all = append(all, StoredBackup{
			Name: name, Full: name[0] == 'F', Own: !strings.HasSuffix(name, "x"), Old: i < len(strings.Fields(old)),
		})
	}
	return all
}

func TestBackupsToExpire(t *testing.T) {
	for backups, want := range map[string]string{
		"|":                       "",
		"| F1 F2 F3":              "",
		"F1 d2 | F3":              "WAL",
		"F1 d2 F3 d4 | d5 F6":     "F1 d2 WAL",
		"F1x F2x F3x F4x | F5":    "",
		"F1x d2 F3 d4 F5 F6 | F7": "F3 d4 F5",
		"F1 d2x F3 F4 |":          "F3",
		"F1 F2x | F3":             "",
		"F1 F2 | F3x":             "F1",
		"d1 F2 F3 |":              "F2 WAL",
	} {
		all := storedBackups(backups)
		e := BackupsToExpire(all)
		got := strings.Join(e.Paths, " ")
		if e.WAL {
			got = strings.TrimSpace(got + " WAL")
		}
		if why := BackupExpiryViolation(all, e); got != want || why != "" {
			t.Errorf("%s: got %q, want %q; violation: %q", backups, got, want, why)
		}
	}
}

func TestBackupExpiryViolation_RejectsUnsafeRemovals(t *testing.T) {
	for backups, removed := range map[string]string{
		"F1x F2 |": "F1x", "F1x F2 F3 |": "F2 WAL", "F1 | F2": "F1", "F1 d2 F3 |": "F1", "F1 F2 |": "F1 F2", "| F1": "WAL",
	} {
		names, wal := strings.CutSuffix(removed, "WAL")
		e := BackupExpiry{Removal: Removal{Paths: strings.Fields(names)}, WAL: wal}
		if BackupExpiryViolation(storedBackups(backups), e) == "" {
			t.Errorf("%s: the removal of %s was accepted", backups, removed)
		}
	}
}
