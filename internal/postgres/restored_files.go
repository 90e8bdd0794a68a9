package postgres

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/conf"
)

// These functions prepare a directory into which a backup is being restored. The caller syncs it when it is complete.

// RemoveRecoverySettings removes what a backup tool has added to postgresql.auto.conf in dataDir, and keeps the settings
// of ALTER SYSTEM.
func RemoveRecoverySettings(dataDir string) error {
	path := filepath.Join(dataDir, autoConf)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return os.WriteFile(path, []byte(withoutRecoverySettings(string(text))), 0o600) // the file keeps its mode
}

func withoutRecoverySettings(text string) string {
	return strings.Join(slices.DeleteFunc(strings.Split(text, "\n"), func(line string) bool {
		return isRecoverySetting(strings.ToLower(conf.ParseLine(line).Name))
	}), "\n")
}

// WritePlaceholder makes the promotion of the server in dataDir skip a timeline number, as ReserveTimeline does.
func WritePlaceholder(dataDir string, tl pgstate.Timeline) error {
	path := filepath.Join(dataDir, "pg_wal", fmt.Sprintf("%08X.history", uint32(tl)))
	if err := os.WriteFile(path, []byte(reservedText), 0o600); err != nil {
		return fmt.Errorf("could not skip timeline %d: %w", tl, err)
	}
	return nil
}
