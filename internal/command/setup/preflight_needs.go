package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/command/hostdir"
)

// checkNeeds fails if this host lacks a library, a locale or a directory that the existing data needs.
func (t *transition) checkNeeds(ctx context.Context) error {
	n := t.host.Needs
	if n == nil {
		return nil
	}
	binDir := t.host.BinDir
	var errs []error
	for _, name := range n.Libraries {
		dirs := []string{binDir + "/../lib/", binDir + "/../lib/postgresql/", binDir + "/../lib64/pgsql/"}
		if filepath.IsAbs(name) {
			dirs = []string{""}
		}
		hasLibrary := func(dir string) bool { return hostdir.Exists(dir+name) || hostdir.Exists(dir+name+".so") }
		if !slices.ContainsFunc(dirs, hasLibrary) {
			errs = append(errs, errhint.With(fmt.Errorf("the cluster uses the library %s, which this host lacks", name),
				"install the package of that extension, in the same version as on the other hosts"))
		}
	}
	// The C library ignores the case and the punctuation of the encoding.
	normalize := func(s string) string { return strings.ToLower(strings.ReplaceAll(s, "-", "")) }
	installed, _ := run(ctx, "locale", "-a")
	for _, name := range n.Locales {
		if !slices.Contains(strings.Fields(normalize(cmp.Or(installed, "C"))), normalize(name)) {
			errs = append(errs, errhint.With(fmt.Errorf("a database has the locale %s, which this host lacks",
				name), "generate it, on Debian with: dpkg-reconfigure locales"))
		}
	}
	for _, dir := range n.Tablespaces {
		if !postgresCanWrite(ctx, dir) {
			errs = append(errs, errhint.With(
				fmt.Errorf("the cluster has a tablespace in %s, where postgres cannot write", dir),
				"mount its volume, and run: install -d -o postgres -g postgres -m 700 %q", dir))
		}
	}
	return errors.Join(errs...)
}
