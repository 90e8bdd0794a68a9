package hostdir

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"slices"

	"github.com/rogpeppe/go-internal/diff"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/redact"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
)

// Files returns the generated files of h, which keep the operator's certificate and backup options.
func Files(h *hostfile.Host) ([]hostfile.File, error) {
	var present hostfile.Present
	present.PoolerCertificate, _ = ReadOwnFile(h.PoolerCertificateFile()) // an unreadable file is replaced
	present.BackupOptions, _ = ReadBackupOptions()                        // likewise
	return h.Files(present)
}

// Update is a generated file whose content on disk is missing or different.
type Update struct {
	hostfile.File
	// Pending is set if an unfinished command has written the present content, and Edited if no command has.
	Edited, Pending bool

	present string
}

// Updates compares files with the disk, and records their checksums in h. It changes no file.
func Updates(h *hostfile.Host, files []hostfile.File) (updates []Update, _ error) {
	written := h.Checksums
	h.Checksums = map[string]string{}
	maps.Copy(h.Checksums, written)
	for _, f := range files {
		h.Checksums[f.Path] = hostfile.Checksum(f.Text)
		present, err := os.ReadFile(f.Path)
		if err == nil && string(present) == f.Text {
			continue
		}
		if err := CheckDirectory(f.Path); err != nil {
			return nil, err
		}
		sum := hostfile.Checksum(string(present))
		pending := slices.Contains(h.Pending, sum)
		edited := len(present) > 0 && sum != written[f.Path] && !pending
		updates = append(updates, Update{File: f, Edited: edited, Pending: pending, present: string(present)})
	}
	return updates, nil
}

// EditedCopy returns the path at which Write keeps an edited file.
func (u Update) EditedCopy() string { return u.Path + ".edited" }

// Write writes the file, after a copy of an edited one.
func (u Update) Write() error {
	if u.Edited {
		if err := Write(hostfile.File{Path: u.EditedCopy(), Text: u.present}); err != nil {
			return err
		}
	}
	return Write(u.File)
}

// Difference returns a unified diff without passwords, or "" for a new or secret file.
func (u Update) Difference() string {
	if u.Secret || u.present == "" {
		return ""
	}
	text := diff.Diff(u.Path, []byte(u.present), u.Path+" (generated)", []byte(u.Text))
	_, text, _ = bytes.Cut(text, []byte("\n")) // the first line repeats the names
	return redact.File(string(text))
}

// CheckEdit returns an error if Write would replace an edited file of h. With force, it does so only for the cluster
// secret, without which the member could be locked out.
func (u Update) CheckEdit(h *hostfile.Host, force bool) error {
	err := fmt.Errorf("%s is generated, but was edited", u.Path)
	switch {
	case u.Edited && u.Path == h.Path("cluster.secret"):
		return errhint.With(err, "to restore the secret of the token, move the file away and run pgha-agent init\n"+
			"to replace the secret, use pgha-agent rotate-token")
	case u.Edited && !force:
		return errhint.With(err, "move your settings to %s or %s\nthen run pgha-agent init --force, which keeps a copy",
			config.LocalFile(h.ConfigFile), h.Path("pooler.local.env"))
	}
	return nil
}
