package hostdir

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/storedformat"
	"github.com/pgha/pgha/internal/hostfile"
)

// ErrLost means that init has set up this host, and that its host.json is missing or damaged.
var ErrLost = errors.New("the description of this host is missing or damaged")

var errUnconverted = errors.New("the files of this host are not converted")

// ManualPoolerHint is the remedy for a host on which init cannot add the pooler.
const ManualPoolerHint = "to set up a pooler manually, see /usr/share/doc/pgha/docs/how-to/pooling.md"

// Dir is the directory of a host's configuration file, which contains host.json.
type Dir struct {
	configFile string
	stored     string // the content of host.json when it was last read or written
}

// Of returns the directory of a configuration file.
func Of(configFile string) *Dir { return &Dir{configFile: configFile} }

func (d *Dir) hostFile() string { return filepath.Join(filepath.Dir(d.configFile), hostfile.Name) }

// Load returns the stored host, or nil if init has not set it up. Its error wraps ErrLost if init can rebuild the
// description.
func (d *Dir) Load() (*hostfile.Host, error) {
	path := d.hostFile()
	text, err := ReadOwnFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, d.checkUnconfigured()
	}
	if err != nil {
		return nil, err
	}
	h, err := hostfile.Decode(path, text)
	if errors.As(err, new(*storedformat.Error)) {
		return nil, err
	}
	if err == nil {
		err = h.Validate()
	}
	if err != nil {
		return nil, d.lost(err)
	}
	if err := hostfile.CheckKnownFields(text); err != nil {
		return nil, errhint.With(fmt.Errorf("could not load %s: %w", path, err),
			"undo any edit of this file; if a newer version of pgha has written it, install that version")
	}
	h.ConfigFile = d.configFile
	d.stored = string(text)
	return h, nil
}

// checkUnconfigured returns an error if a directory without host.json has a configuration file.
func (d *Dir) checkUnconfigured() error {
	if !Exists(d.configFile) {
		return nil
	}
	if text, _ := ReadOwnFile(d.configFile); hostfile.ByInit(text) {
		return d.lost(fs.ErrNotExist)
	}
	if _, earlier := EarlierFiles(d.configFile); earlier {
		return errhint.With(fmt.Errorf("%w: an earlier version of init has written %s", errUnconverted, d.configFile),
			"to convert them, run on that host: pgha-agent init")
	}
	return errhint.Flag("config", d.configFile,
		"the file already exists without "+d.hostFile()+", and is never overwritten",
		"if this host has never been a member, move the file away\n"+ManualPoolerHint)
}

func (d *Dir) lost(cause error) error {
	return errhint.With(fmt.Errorf("%w: %s: %s", ErrLost, d.hostFile(), cause.Error()),
		"to rebuild it, run: pgha-agent init --token -")
}

// LoadServer is Load for a command that needs a server that init has set up. manual is the remedy otherwise.
func (d *Dir) LoadServer(manual string) (*hostfile.Host, error) {
	h, err := d.Load()
	switch {
	case errors.Is(err, ErrLost), errors.Is(err, errUnconverted), errors.As(err, new(*storedformat.Error)):
		return nil, err
	case err != nil:
		return nil, errhint.With(fmt.Errorf("could not read the setup of this host: %s", err.Error()),
			"run this command as root\n%s", manual)
	case h == nil:
		return nil, errhint.With(errors.New("pgha-agent init has not set up this host"),
			"run this command on a member\n%s", manual)
	case h.IsWitness():
		return nil, errhint.With(errors.New("this host is a witness, which has no copy of the database"),
			"run this command on a server; if none remains, see /usr/share/doc/pgha/docs/how-to/disaster-recovery.md")
	}
	return h, nil
}

// IsStored reports whether Save would leave host.json as it is.
func (d *Dir) IsStored(h *hostfile.Host) bool { return h.Document().Text == d.stored }

// Save writes host.json.
func (d *Dir) Save(h *hostfile.Host) error {
	f := h.Document()
	d.stored = f.Text
	return Write(f)
}

// Announce adds the sums of updates to Pending in the stored description. It must precede their writes, so that they do
// not count as edits after an interruption.
func (d *Dir) Announce(updates []Update) error {
	stored, err := hostfile.Decode(d.hostFile(), []byte(d.stored))
	if err != nil {
		return err
	}
	stored.ConfigFile = d.configFile
	n := len(stored.Pending)
	for _, u := range updates {
		if sum := hostfile.Checksum(u.Text); sum != stored.Checksums[u.Path] {
			stored.Pending = append(stored.Pending, sum)
		}
	}
	if len(stored.Pending) == n {
		return nil
	}
	return d.Save(stored)
}
