package datadir

import (
	"errors"
	"io/fs"
	"strings"

	"github.com/pgha/pgha/internal/base/fsutil"
)

const (
	// OriginFile holds the ID of the cluster that the data belongs to. Backups include it, so a cluster that was made
	// from another one's data finds a foreign ID there.
	OriginFile = "pgha.cluster_id"
	// VolumesFile lists the directories to which that cluster archives, one per line. Backups include it, too.
	VolumesFile = "pgha.backup_volumes"
	// UnknownOrigin is the content of OriginFile for restored data whose source cluster had no ID.
	UnknownOrigin = "unknown"
)

// Origin returns the content of OriginFile: "" if the file does not exist, and UnknownOrigin if it cannot be read.
func (d *Dir) Origin() string {
	text, err := fsutil.ReadSmall(d.Path(OriginFile), fsutil.SmallFileMax)
	if errors.Is(err, fs.ErrNotExist) {
		return ""
	}
	if id := strings.TrimSpace(string(text)); err == nil && id != "" {
		return id
	}
	return UnknownOrigin
}

// SetOrigin durably writes OriginFile, unless it already has this content.
func (d *Dir) SetOrigin(id string) error {
	_, err := d.WriteIfChanged(d.Path(OriginFile), []byte(id+"\n"), d.FileMode())
	return err
}
