package postgres

import (
	"errors"
	"io/fs"
	"os"
	"strings"
	"sync"
	"time"
)

// Archiver is an archive_command, and the facts about its program that affect the agent's own calls of it.
type Archiver struct {
	Command    string
	PgBackRest bool
	// spools is true if the command line has pgBackRest's --spool-path, which requires the asynchronous mode.
	spools bool
}

// archiver returns the facts about a command. For one that an operator has written, they can only be inferred from its
// text (docs/development/interfaces.md).
func (ar *Archive) archiver(command string) Archiver {
	if ar.Generated != nil {
		if generated := ar.Generated(); generated.Command == command {
			return generated
		}
	}
	return Archiver{
		Command:    command,
		PgBackRest: strings.Contains(command, "pgbackrest"),
		spools:     strings.Contains(command, "--spool-path"),
	}
}

// Archive checks the WAL archiver, archives the files that it has left behind, and looks up files in the archive.
type Archive struct {
	*instance
	config *ConfigFiles
	status *Status
	wal    *WALFiles

	// Generated, if set before the first use, returns the archive_command that pgha generates, or the zero value.
	Generated func() Archiver

	lacking   missingSegment // used by one comparison at a time
	supplying sync.Mutex     // held while the saved files or stagingDir are in use
	marking   sync.Mutex     // held while a standby's status files are changed
	dropped   string         // the last segment that the archiving tool has dropped; used only by ArchiverProblem
}

// Suffixes of the status files in pg_wal/archive_status.
const readySuffix, doneSuffix = ".ready", ".done"

// owedSuffix marks a status file that PostgreSQL ignores. It becomes ".ready" once the server is a standby.
const owedSuffix = ".owed"

// readyToArchive returns the WAL files that are waiting for the archiver, oldest first.
func (ar *Archive) readyToArchive() (names []string, err error) {
	entries, err := os.ReadDir(ar.statusPath(""))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, e := range entries { // sorted by name, which orders them by timeline and position
		if name, ready := strings.CutSuffix(e.Name(), readySuffix); ready {
			names = append(names, name)
		}
	}
	return names, nil
}

// readyFor returns how long a file has been waiting for the archiver, or zero if it no longer is.
func (ar *Archive) readyFor(name string) time.Duration {
	st, err := os.Stat(ar.statusPath(name + readySuffix))
	if err != nil {
		return 0
	}
	return time.Since(st.ModTime())
}
