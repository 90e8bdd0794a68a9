package postgres

import (
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/postgres/conf"
)

// enableArchiveForRewind adds a restore_command to the generated file, where pg_rewind reads it. A former primary has
// none, and neither has a standby that voted. After a point-in-time recovery, their shutdown checkpoint has usually
// recycled the WAL that pg_rewind needs. The next WriteConfig replaces the file.
func (cf *ConfigFiles) enableArchiveForRewind(command string) error {
	if current, _, err := cf.fileSetting(string(RestoreCommand)); err != nil || current != "" || command == "" {
		return err
	}
	// The repository may belong to another cluster (withholdArchive).
	if archive, given, err := cf.fileSetting("archive_command"); err != nil || given && archive == "" {
		return err
	}
	cf.files.Lock()
	defer cf.files.Unlock()
	text, err := fsutil.ReadSmall(cf.mainFile(), fsutil.SmallFileMax)
	if err != nil {
		return err
	}
	line, err := conf.RenderFile(nil, []conf.Setting{
		{Name: string(RestoreCommand), Value: cf.commands.wrapPrefix(RestoreCommand) + embeddable(command) + wrapClose},
	})
	if err != nil {
		return err
	}
	return cf.Data.WriteFile(cf.mainFile(), append(text, line...), cf.Data.FileMode())
}
