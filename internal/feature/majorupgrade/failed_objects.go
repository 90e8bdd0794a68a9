package majorupgrade

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/safetext"
)

// FailedObjectsPath is the leader's route that returns the FailedObject list of its last check. The record of an
// operation is too small for it.
const FailedObjectsPath = "/pgha/upgrade/failed-objects"

// FailedObject is an object that the new version rejects, or whose upgrade needs the operator's consent. Its JSON form
// is documented output of pghactl.
type FailedObject struct {
	// Database is empty for roles and their settings.
	Database string `json:"database,omitempty"`
	// Object is the type and the name, such as `VIEW "mon.writer"`.
	Object string `json:"object"`
	Error  string `json:"error"`
}

// String returns the object and its database.
func (o FailedObject) String() string {
	if o.Database == "" {
		return o.Object
	}
	return fmt.Sprintf("%s in database %q", o.Object, o.Database)
}

// failureParser finds the first error of each object in the output of pg_restore --verbose or psql --echo-errors.
type failureParser struct {
	database string
	// object is what pg_restore is creating. It is cleared by its first error.
	object string
	failed []FailedObject
}

func (p *failureParser) line(line string) {
	clean := func(text string) string { return condense(safetext.Line(text)) }
	_, cause, isError := strings.Cut(line, " ERROR:  ")
	_, statement, isStatement := strings.Cut(line, " STATEMENT:  ")
	object, creates := strings.CutPrefix(line, "pg_restore: creating ")
	switch psql := strings.HasPrefix(line, "psql:"); {
	case creates:
		p.object = object
	case psql && isError:
		p.failed = append(p.failed, FailedObject{Object: "a role", Error: clean(cause)})
	case psql && isStatement && len(p.failed) > 0:
		statement, _, _ = strings.Cut(statement, " TO '") // the value of a setting may be a secret
		p.failed[len(p.failed)-1].Object = clean(statement)
	case isError && p.object != "" && strings.HasPrefix(line, "pg_restore: error: "):
		if !p.belongsToFailed(cause) {
			p.failed = append(p.failed, FailedObject{p.database, clean(p.object), clean(cause)})
		}
		p.object = ""
	}
}

// belongsToFailed reports whether the current entry is only an attribute of an object that could not be created.
func (p *failureParser) belongsToFailed(cause string) bool {
	kind, _, _ := strings.Cut(p.object, ` "`)
	attribute := slices.Contains([]string{"ACL", "COMMENT", "SECURITY LABEL", "STATISTICS DATA"}, kind)
	// Privileges on a catalog object that the new version lacks fail on their own.
	return attribute && len(p.failed) > 0 && strings.HasSuffix(cause, "does not exist") &&
		!strings.Contains(p.object, `"pg_catalog.`)
}

// blockOnObjects names the first object, for readers who do not get the whole list.
func (f *findings) blockOnObjects(failed []FailedObject, major int) {
	f.block("drop or change the objects that --check lists, or try a later minor release",
		"PostgreSQL %d rejects %s (%s)%s", major, failed[0], failed[0].Error, andMore(failed))
}

// checkConsent returns the objects that block the upgrade because params lacks the consent for them.
func (f *findings) checkConsent(c catalog, params Params) []FailedObject {
	blocking := []FailedObject{}
	if f.checkUnlogged(c.unlogged, params) {
		blocking = append(blocking, c.unlogged...)
	}
	if f.checkUntrusted(c.untrusted, params) {
		blocking = append(blocking, c.untrusted...)
	}
	return blocking
}

// checkUnlogged reports whether unlogged relations block the upgrade. With the operator's consent they are a warning.
func (f *findings) checkUnlogged(unlogged []FailedObject, params Params) (blocked bool) {
	if len(unlogged) == 0 {
		return false
	}
	report, remedy := f.warn, "keep them with ALTER ... SET LOGGED"
	if !params.DiscardUnlogged {
		report, remedy = f.block, remedy+", or run pghactl upgrade with --discard-unlogged"
	}
	report(remedy, "the upgrade resets %s%s", unlogged[0], andMore(unlogged))
	return !params.DiscardUnlogged
}

// andMore counts the objects after the first.
func andMore(objects []FailedObject) string {
	if len(objects) == 1 {
		return ""
	}
	return fmt.Sprintf(" and %d more", len(objects)-1)
}
