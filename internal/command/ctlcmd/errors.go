package ctlcmd

import (
	"errors"

	"github.com/pgha/pgha/internal/admin"
)

// Exit statuses.
const (
	exitOK     = 0
	exitFailed = 1
	exitUsage  = 2
	exitDrift  = 3 // apply --dry-run found differences
)

// usagef returns an error about the command line. It results in exitUsage.
func usagef(format string, args ...any) error { return admin.Invalidf(format, args...) }

// errAborted indicates that the user declined a confirmation prompt.
var errAborted = errors.New("aborted, nothing was changed")

func exitCode(err error) int {
	if _, invalid := errors.AsType[*admin.InvalidRequestError](err); invalid {
		return exitUsage
	}
	if errors.Is(err, errDrift) {
		return exitDrift
	}
	if err != nil {
		return exitFailed
	}
	return exitOK
}
