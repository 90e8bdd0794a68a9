package ownership

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/postgres/datadir"
)

// volumes returns a name for each repository of pgha.backup that is a directory.
func (g *Guard) volumes() []string {
	var names []string
	b := g.opt.Settings()
	if b.WALG != nil && b.WALG.Env["WALG_FILE_PREFIX"] != "" {
		names = append(names, filepath.Clean(b.WALG.Env["WALG_FILE_PREFIX"]))
	}
	if tool := b.PgBackRest; tool != nil {
		for _, r := range tool.Repos {
			if r.Volume != nil {
				names = append(names, filepath.Join(tool.Global[r.Name+"-path"], "archive",
					tool.StanzaFor(g.opt.Scope)))
			}
		}
	}
	return names
}

// recordVolumes notes in the data directory where the cluster archives, so that a copy can recognize those directories.
// While archiving is withheld, the file keeps the directories of the cluster that was last allowed to archive.
func (g *Guard) recordVolumes(id Identity) error {
	names := g.volumes()
	if id.Withheld() || len(names) == 0 {
		return nil
	}
	d := g.opt.Data
	_, err := d.WriteIfChanged(d.Path(datadir.VolumesFile), []byte(strings.Join(names, "\n")+"\n"), d.FileMode())
	return err
}

// volumeWasUsed reports whether the data has been archived to one of the configured directories. If that directory is
// empty now, its volume is probably not mounted.
func (g *Guard) volumeWasUsed() bool {
	text, _ := fsutil.ReadSmall(g.opt.Data.Path(datadir.VolumesFile), fsutil.SmallFileMax) // missing if there was none
	used := strings.Split(string(text), "\n")
	return slices.ContainsFunc(g.volumes(), func(name string) bool { return slices.Contains(used, name) })
}
