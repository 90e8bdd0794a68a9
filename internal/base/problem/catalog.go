package problem

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
)

// Definition documents one code.
type Definition struct {
	Code        Code
	Severity    Severity // the default; an occurrence may have another
	Title       string   // a few words; also the log message
	Explanation string   // what the problem means for the cluster, in Markdown
	Action      string   // what an operator should do, in Markdown
}

// Catalog is a list of definitions.
type Catalog []Definition

// Lookup returns the definition of code and reports whether there is one.
func (c Catalog) Lookup(code Code) (Definition, bool) {
	i := slices.IndexFunc(c, func(d Definition) bool { return d.Code == code })
	if i < 0 {
		return Definition{}, false
	}
	return c[i], true
}

// Validate returns an error that lists every definition that is incomplete, has an unknown severity, or has a malformed
// or duplicate code.
func (c Catalog) Validate() error {
	var errs []error
	snakeCase := regexp.MustCompile(`^[a-z][a-z0-9]*(_[a-z0-9]+)*$`)
	seen := map[Code]bool{}
	for _, d := range c {
		switch {
		case !snakeCase.MatchString(string(d.Code)):
			errs = append(errs, fmt.Errorf("code %q is not in snake_case", d.Code))
		case seen[d.Code]:
			errs = append(errs, fmt.Errorf("code %q is defined twice", d.Code))
		case d.Severity != Critical && d.Severity != Warning && d.Severity != Info:
			errs = append(errs, fmt.Errorf("code %q has the unknown severity %q", d.Code, d.Severity))
		case d.Title == "" || d.Explanation == "" || d.Action == "":
			errs = append(errs, fmt.Errorf("code %q needs a title, an explanation and an action", d.Code))
		}
		seen[d.Code] = true
	}
	return errors.Join(errs...)
}

// New returns an occurrence of code with the summary formatted as by fmt.Sprintf. Its severity is the default from c,
// or Warning for a code that is not defined there.
func (c Catalog) New(code Code, format string, args ...any) Problem {
	d, ok := c.Lookup(code)
	if !ok {
		d.Severity = Warning
	}
	return Problem{Code: code, Severity: d.Severity, Summary: fmt.Sprintf(format, args...)}
}

// New is Catalog.New for the codes of this package.
func New(code Code, format string, args ...any) Problem { return Builtin().New(code, format, args...) }

// Builtin returns the definitions of the codes of this package. Each feature has a catalog of its own.
func Builtin() Catalog {
	return slices.Concat(
		leadershipCatalog(), memberCatalog(), replicationCatalog(), slotCatalog(), storageCatalog(),
		restoreCatalog(), upgradeCatalog(), archiveCatalog(), healthCatalog(), settingsCatalog(),
		storeCatalog(), agentCatalog(), eventCatalog(), hostCatalog(),
	)
}
