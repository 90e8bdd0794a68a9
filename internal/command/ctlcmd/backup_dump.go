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

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/dump"
)

func dumpNow(ctx context.Context, s *session, c *cluster.State) error {
	leader, ok := c.LeadingMember()
	if !ok {
		return errhint.With(fmt.Errorf("cluster %s has no leader to dump", c.Scope), "to see why, run: pghactl why %s",
			c.Scope)
	}
	r, err := s.StartOperation(ctx, leader, dump.Kind, nil)
	if err != nil || s.noWait {
		return s.printStarted("dump", r, err)
	}
	var d dump.Result
	if r, err = s.follow(ctx, r, &d); err != nil {
		return errhint.With(err, "to see the next attempt, run: pghactl backup list %s", c.Scope)
	}
	if d.RetentionError != "" {
		fmt.Fprintln(s.env.stderr, "warning: old dumps were not removed:", d.RetentionError)
	}
	return s.result(d, "Success: dump %s of %s took %s on %s and has %s", d.Name,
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
