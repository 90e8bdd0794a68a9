package repo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// ErrNoBackup means that no repository contains a backup.
var ErrNoBackup = errors.New("the repository contains no backup")

// Named returns the repository of t with the given name, or all of them if the name is empty.
func Named(t Tool, name string) ([]string, error) {
	switch {
	case name == "":
		return t.Repos(), nil
	case slices.Contains(t.Repos(), name):
		return []string{name}, nil
	}
	return nil, fmt.Errorf("unknown repository %q: expected %s", name, strings.Join(t.Repos(), " or "))
}

// NewestBackup returns the newest backup in any of repos, and the catalog of its repository. A repository that cannot
// be listed is an error only if no other one has a backup.
func NewestBackup(ctx context.Context, t Tool, repos []string) (catalog Catalog, newest Backup, err error) {
	var errs []error
	for _, name := range repos {
		c, err := t.Catalog(ctx, name)
		if n := len(c.Backups); err == nil && n > 0 && c.Backups[n-1].Stop.After(newest.Stop) {
			catalog, newest = c, c.Backups[n-1]
		}
		errs = append(errs, err)
	}
	if newest.Name != "" {
		return catalog, newest, nil
	}
	if err := errors.Join(errs...); err != nil {
		return catalog, newest, err
	}
	return catalog, newest, ErrNoBackup
}
