package agentcmd

import (
	"fmt"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

// checkBackupTool returns an error if the file configures a backup tool that this member lacks, unless the member never
// becomes the leader.
func checkBackupTool(c *config.Config) error {
	raw, _ := c.InitialDynamic() // validated by Load
	d, _, _ := config.ParseDynamic(raw)
	program := d.Backup.Program()
	if program == "" || dcs.DecodeTags(c.Tags).NoFailover {
		return nil
	}
	if err := repo.CheckInstalled(program); err != nil {
		return fmt.Errorf("pgha.backup: %w: install it, because this member could not archive WAL as the leader", err)
	}
	return nil
}
