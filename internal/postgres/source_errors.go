package postgres

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/postgres/proc"
)

// codeLimitExceeded is the SQLSTATE of a server that has no free replication slot.
const codeLimitExceeded = "53400"

// unreachableError marks a failure to connect to another server, or the loss of a connection to it.
type unreachableError struct{ error }

func (e unreachableError) Unwrap() error { return e.error }

// Unreachable reports whether err means that another server could not be reached, or was too busy or not ready to
// accept a connection. Such an error implies nothing about any data, and the operation must be retried.
func Unreachable(err error) bool {
	_, marked := errors.AsType[unreachableError](err)
	return marked
}

// markUnreachable marks err for Unreachable if its type allows. err must come from a connection to another server,
// because a truncated local file causes some of the same errors.
func markUnreachable(err error) error {
	op, network := errors.AsType[*net.OpError](err)
	_, unresolved := errors.AsType[*net.DNSError](err)
	network = network && op.Op != "remote error" // a TLS alert is a response
	closed := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
	timedOut := pgconn.Timeout(err) || errors.Is(err, context.DeadlineExceeded)
	// The classes 53 and 57 are insufficient resources, and interventions such as a start or a shutdown.
	state := sqlState(err)
	busy := strings.HasPrefix(state, "53") || strings.HasPrefix(state, "57")
	if network || unresolved || closed || timedOut || busy {
		return unreachableError{err}
	}
	return err
}

// sourceFailure returns the kind of an error from a connection to another server. It depends only on the error's type
// and SQLSTATE.
func sourceFailure(err error) proc.FailureKind {
	_, login := errors.AsType[*pgconn.ConnectError](err)
	switch state := sqlState(err); {
	case state == codeTooManyConns:
		return proc.FailureTooManyConnections
	case state == codeLimitExceeded:
		return proc.FailureSlot
	case Unreachable(markUnreachable(err)):
		return proc.FailureUnreachable
	case state == codeWrongPassword:
		return proc.FailurePassword
	case login || state == codeNoPrivilege:
		return proc.FailureNotAllowed
	}
	return proc.FailureOther
}

// replicationError describes a failed check of src. The message selects only the hint.
func replicationError(src Source, err error, kind proc.FailureKind) error {
	_, hint := proc.Diagnose(err.Error())
	return &proc.ExitError{
		Program: "could not replicate from " + src.String(), Status: strings.Join(strings.Fields(err.Error()), " "),
		Kind: kind, Hint: hint,
	}
}

// ignoreForeignOutput corrects a failure of pg_rewind that is attributed to the source only because of the output of
// crash recovery or restore_command. It would be retried forever.
func ignoreForeignOutput(err error) {
	exit, ok := errors.AsType[*proc.ExitError](err)
	if ok && !exit.Stalled && Classify(exit) == ClassPeer {
		own := max(0, strings.Index(exit.Output, "pg_rewind: error:"), strings.Index(exit.Output, "pg_rewind: fatal:"))
		exit.Kind, exit.Hint = proc.Diagnose(exit.Output[own:])
	}
}
