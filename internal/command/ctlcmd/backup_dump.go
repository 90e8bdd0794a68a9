package ctlcmd

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strconv"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/dump"
)

func (a *app) dumpNow(ctx context.Context, name string, wait bool) error {
	s, c, err := a.openCluster(ctx, name)
	if err != nil {
		return err
	}
	defer s.close()
	leader, ok := c.LeadingMember()
	if !ok {
		return errhint.With(fmt.Errorf("cluster %s has no leader to dump", c.Scope), "to see why, run: pghactl why %s",
			c.Scope)
	}
	r, err := s.StartOperation(ctx, leader, dump.Kind, nil)
	if err != nil {
		return err
	}
	if !wait {
		return a.result(r, "Success: started the dump on member %s as operation %d", r.Member, r.ID)
	}
	if r, err = a.followOperation(ctx, s.Client, r); err != nil {
		return errhint.With(err, "to see the next attempt, run: pghactl backup list %s", c.Scope)
	}
	var d dump.Result
	if err := json.Unmarshal(r.Result, &d); err != nil {
		return fmt.Errorf("could not decode the result of operation %d: %w", r.ID, err)
	}
	if d.RetentionError != "" {
		fmt.Fprintln(a.env.stderr, "warning: old dumps were not removed:", d.RetentionError)
	}
	return a.result(d, "Success: dump %s of %s took %s on %s and has %s", d.Name,
		english.Plural(d.Databases, "database", ""),
		roundDuration(d.FinishedAt.Sub(d.StartedAt)), cmp.Or(d.Member, r.Member), humanize.IBytes(uint64(d.Bytes)))
}

func printDumps(w io.Writer, o backup.Overview) {
	var dumps []dump.Summary
	if json.Unmarshal(o.Extra[dump.Listing], &dumps) != nil { // not configured, or in ExtraErrors
		return
	}
	fmt.Fprintln(w, "Logical dumps")
	defer fmt.Fprintln(w)
	if len(dumps) == 0 {
		fmt.Fprintln(w, "No dumps yet")
		return
	}
	t := table{cols: []column{
		{title: "Dump"},
		{title: "Cluster", wrap: true},
		{title: "Status"},
		{title: "Databases", right: true},
		{title: "Size", right: true},
		{title: "Stored", right: true},
	}}
	for _, d := range dumps {
		databases, size := "", ""
		if !d.FinishedAt.IsZero() {
			databases, size = strconv.Itoa(d.Databases), humanize.IBytes(uint64(d.SQLBytes))
		}
		t.rows = append(t.rows, []string{
			d.Name, d.Scope, string(d.Status), databases, size, humanize.IBytes(uint64(d.Bytes)),
		})
	}
	t.render(w)
}
