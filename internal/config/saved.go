package config

import (
	"os"
	"path/filepath"

	"github.com/pgha/pgha/internal/base/fsutil"
)

// validateWithSavedSettings is like Validate, but for a member whose file has invalid cluster settings. Every member
// gets the same declaration, so exiting would let one typing error stop them all. A member that belongs to a cluster
// does not need those settings: it declares nothing, and the ones it has saved replace an invalid bootstrap.dcs.
//
// Without data and saved settings, nothing is replaced, because the member could create a cluster that lacks the
// intended durability or backups.
func (c *Config) validateWithSavedSettings() error {
	saved := c.savedSettings()
	if saved == nil {
		return c.Validate()
	}
	g := &c.Pgha
	g.Declared = nil
	g.Declaration, g.DeclaredID = "", ""
	if b := c.Bootstrap; b != nil {
		if _, valid := (&validator{c: &Config{}}).dynamic("", b.DCS); !valid {
			b.DCS = saved
		}
	}
	return c.Validate()
}

// savedSettings returns the dynamic configuration with which the member's data was last used, or nil.
func (c *Config) savedSettings() map[string]any {
	if _, err := os.Stat(filepath.Join(c.PostgreSQL.DataDir, "PG_VERSION")); err != nil {
		return nil
	}
	text, err := fsutil.ReadSmall(filepath.Join(c.Pgha.StateDir, SavedDynamicFile), fsutil.SmallFileMax)
	if err != nil {
		return nil
	}
	saved, _ := decodeObject(text) // nil if it is invalid
	return saved
}
