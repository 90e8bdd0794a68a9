// Package dump makes logical dumps of a cluster: one compressed SQL file per database, one for the roles and
// tablespaces, and a manifest.
//
// This package is the agent's side. The work is done by the program pgha-dump (package worker), so that neither
// compression nor a cloud SDK runs in the agent's process.
package dump

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// RequestVariable is the environment variable in which pgha-dump receives a Request as JSON. A request contains a
// password, so it must not be an argument.
const RequestVariable = "PGHA_DUMP_SECRET_REQUEST"

// Action selects what pgha-dump does.
type Action string

// The actions.
const (
	ActionDump  Action = "dump"  // make a dump, then apply the retention
	ActionList  Action = "list"  // list the dumps of all clusters at the destination
	ActionCheck Action = "check" // write, list and delete a small object
)

// Request is the input of one run of pgha-dump. Only ActionDump uses the fields after To.
type Request struct {
	Action Action `json:"action"`
	To     string `json:"to"` // s3://, gs://, azblob:// or file:// URL

	Keep   int    `json:"keep,omitempty"` // number of complete dumps to retain; values below 1 mean 1
	Source Source `json:"source,omitzero"`
}

// Source describes the server to dump.
type Source struct {
	Scope  string `json:"scope"`
	Writer Writer `json:"writer,omitzero"`
	// Env holds the libpq variables with which a superuser connects, as NAME=value.
	Env []string `json:"env"`
	// Databases restricts the dump to these databases. The default is all except template0 and template1.
	Databases []string `json:"databases,omitempty"`
	// Custom selects the custom format of pg_dump instead of compressed SQL.
	Custom bool `json:"custom,omitempty"`
	// BinDir contains pg_dump, pg_dumpall and psql. If it is empty, they are looked up in PATH.
	BinDir string `json:"bin_dir,omitempty"`
	// AgentRoles are the roles that the agents log in with. Their passwords and attributes are left out, because
	// restoring them would lock out the agents of the target cluster.
	AgentRoles []string `json:"agent_roles,omitempty"`
	// LockTimeout replaces the default of 10 minutes for which pg_dump may wait for one lock.
	LockTimeout time.Duration `json:"lock_timeout_ns,omitempty"`
}

// Writer distinguishes the dumps of a cluster from those of its copies, which can have the same scope and system
// identifier.
type Writer struct {
	// ID is random. Older versions had none.
	ID string `json:"id"`
	// LastWithoutID is the name of the last dump that such a version made for this cluster, or "".
	LastWithoutID string `json:"last_without_id,omitempty"`
}

// Suffix returns the end of the names of a cluster's dumps. It is part of the name because an interrupted dump has no
// manifest that could name its cluster.
func (w Writer) Suffix(scope, systemID string) string {
	sum := sha256.Sum256([]byte(scope + "\x00" + systemID + w.ID))
	return fmt.Sprintf("-%x", sum[:4])
}

// Owns returns a test for the names of the cluster's dumps.
func (w Writer) Owns(scope, systemID string) func(name string) bool {
	current, former := w.Suffix(scope, systemID), Writer{}.Suffix(scope, systemID)
	return func(name string) bool {
		return strings.HasSuffix(name, current) || strings.HasSuffix(name, former) && name <= w.LastWithoutID
	}
}

// Result is the outcome of a dump that was completed.
type Result struct {
	dumpapi.Summary
	Member  string `json:"member,omitempty"`  // whose server was dumped
	Removed int    `json:"removed,omitempty"` // number of dumps that retention removed
	// RetentionError is set if old dumps could not be removed. The new dump is valid nevertheless.
	RetentionError string `json:"retention_error,omitempty"`
}

// Progress describes a running dump.
type Progress struct {
	Message  string `json:"message"`
	SQLBytes int64  `json:"sql_bytes"`
	// Expected is SQLBytes of the previous dump, or zero if there is none or this one is already larger.
	Expected int64 `json:"expected,omitempty"`
}

// Event is one line of the output of pgha-dump. Exactly one field is set.
type Event struct {
	Progress *Progress        `json:"progress,omitempty"`
	Listed   *dumpapi.Summary `json:"listed,omitempty"`
	Result   *Result          `json:"result,omitempty"`
	Error    string           `json:"error,omitempty"`
}

const (
	// stallTimeout ends a dump that produces no data. A stalled pg_dump holds table locks and delays vacuum.
	stallTimeout = 15 * time.Minute
	// requestTimeout limits a listing and a check of the destination.
	requestTimeout = 30 * time.Second
)

// Client runs pgha-dump.
type Client struct {
	Runner proc.Runner
	// Program is the path of pgha-dump. The default is the directory of the running program, then PATH.
	Program string
	// StallTimeout replaces the default of 15 minutes without progress.
	StallTimeout time.Duration
}

// Dump writes a new dump of source to the URL to, and then removes all but keep of this cluster's dumps there.
// progress is called about once a second while data flows. A dump that fails removes no other dump.
func (c Client) Dump(ctx context.Context, source Source, to string, keep int, progress func(Progress)) (Result, error) {
	var result *Result
	err := c.run(ctx, Request{Action: ActionDump, To: to, Keep: keep, Source: source}, func(e Event) {
		if e.Progress != nil {
			progress(*e.Progress)
		}
		if e.Result != nil {
			result = e.Result
		}
	})
	switch {
	case result != nil:
		return *result, nil
	case err != nil:
		return Result{}, err
	}
	return Result{}, errors.New("pgha-dump exited without a result; install the same version as pgha-agent")
}

// List returns the dumps at the URL to, oldest first, including those of other clusters.
func (c Client) List(ctx context.Context, to string) ([]dumpapi.Summary, error) {
	var all []dumpapi.Summary
	err := c.run(ctx, Request{Action: ActionList, To: to}, func(e Event) {
		if e.Listed != nil {
			all = append(all, *e.Listed)
		}
	})
	if err != nil {
		return nil, err
	}
	return all, nil
}

// Check returns an error unless pgha-dump is installed and can write, list and delete objects at the URL to.
func (c Client) Check(ctx context.Context, to string) error {
	return c.run(ctx, Request{Action: ActionCheck, To: to}, func(Event) {})
}

func (c Client) run(ctx context.Context, request Request, handle func(Event)) error {
	path, err := c.Find()
	if err != nil {
		return err
	}
	input, err := json.Marshal(request)
	if err != nil {
		return err
	}
	idle := requestTimeout
	if request.Action == ActionDump {
		idle = stallTimeout
	}
	if c.StallTimeout > 0 {
		idle = c.StallTimeout
	}
	var failure string
	_, err = c.Runner.Run(ctx, proc.Cmd{
		Name: "pgha-dump", Path: path, Args: []string{"serve"}, Env: []string{RequestVariable + "=" + string(input)},
		IdleTimeout: idle, Limited: request.Action == ActionDump,
		OnLine: func(line string) {
			var e Event
			if json.Unmarshal([]byte(line), &e) != nil {
				return // a warning of a cloud SDK
			}
			failure = cmp.Or(e.Error, failure)
			handle(e)
		},
	})
	if failure != "" && ctx.Err() == nil {
		return errors.New(failure)
	}
	if exit, ok := errors.AsType[*proc.ExitError](err); ok {
		return fmt.Errorf("could not %s %s: pgha-dump: %s", verb(request.Action), request.To, exit.Status)
	}
	return err
}

func verb(a Action) string {
	if a == ActionDump {
		return "dump to"
	}
	return string(a)
}

// Find returns the path of pgha-dump, or an error with a remedy if it is not installed.
func (c Client) Find() (string, error) {
	if c.Program != "" {
		return c.Program, nil
	}
	if self, err := os.Executable(); err == nil {
		if path, err := exec.LookPath(filepath.Join(filepath.Dir(self), "pgha-dump")); err == nil {
			return path, nil
		}
	}
	path, err := exec.LookPath("pgha-dump")
	if err != nil {
		return "", errors.New("could not find pgha-dump next to pgha-agent or in PATH; it is part of pgha's packages " +
			"and image, and `make build-dump` builds it from source")
	}
	return path, nil
}
