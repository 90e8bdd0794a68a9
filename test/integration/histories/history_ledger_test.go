//go:build integration && backups

package histories

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// rowSet maps the IDs in the writer's table to the times of their inserts.
type rowSet map[int64]time.Time

const selectRows = `SELECT coalesce(string_agg(id || ' ' || (extract(epoch FROM at) * 1e6)::bigint, ' '), '') FROM ledger`

func parseRows(text string) (rowSet, error) {
	set, words := rowSet{}, strings.Fields(text)
	for i := 0; i+1 < len(words); i += 2 {
		id, err := strconv.ParseInt(words[i], 10, 64)
		at, errTime := strconv.ParseInt(words[i+1], 10, 64)
		if err := errors.Join(err, errTime); err != nil {
			return nil, err
		}
		set[id] = time.UnixMicro(at)
	}
	return set, nil
}

// era is the time from one accepted restore, or from the creation of the cluster, to the next.
type era struct {
	start time.Time
	// base has the rows at the start.
	base   rowSet
	ledger interface{ Acks() []cluster.Ack }
	// number is in the upper bits of the IDs that the client inserts during the era.
	number int64
	// archived is the last time at which all commits were known to be in the repository.
	archived time.Time
}

const eraShift = 48

// check returns an error unless got is the state of the table at a time. A row whose commit was in progress then, or was
// lost with all hosts, may be present or not.
func (e *era) check(got rowSet, at time.Time) error {
	var missing, surplus []int64
	for id := range e.base {
		if _, ok := got[id]; !ok {
			missing = append(missing, id)
		}
	}
	for _, a := range e.ledger.Acks() {
		committed := a.Executed.Add(a.Received - a.Sent) // or earlier
		if _, ok := got[a.ID]; !ok && committed.Before(at) && committed.Before(e.archived) {
			missing = append(missing, a.ID)
		}
	}
	for id, inserted := range got {
		if _, ok := e.base[id]; !ok && (id>>eraShift != e.number || inserted.After(at)) {
			surplus = append(surplus, id)
		}
	}
	if len(missing)+len(surplus) == 0 {
		return nil
	}
	return fmt.Errorf("compared with era %d, which began at %s, %d rows are missing (%x) and %d must not exist (%x)",
		e.number, clock(e.start), len(missing), missing[:min(3, len(missing))], len(surplus), surplus[:min(3, len(surplus))])
}

type eras []*era

func (all eras) last() *era { return all[len(all)-1] }

// check is like era.check for the era that includes the time. While one replaces another, either is right. The
// repository records the change to the second.
func (all eras) check(got rowSet, at time.Time) error {
	var errs []error
	for i, e := range all {
		if i > 0 && at.Before(all[i-1].archived.Add(-time.Second)) ||
			i+1 < len(all) && at.After(all[i+1].start.Add(time.Second)) {
			continue
		}
		err := e.check(got, at)
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

type fixedAcks []cluster.Ack

func (f fixedAcks) Acks() []cluster.Ack { return f }

// In second 10, the cluster was restored to the state of second 2.
func TestHistories_LedgerDetectsWrongRows(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	const first, second, third = 1<<eraShift + 1, 1<<eraShift + 2, 2<<eraShift + 1
	times := rowSet{first: at(1), second: at(3), third: at(13), -1: at(13)}
	ack := func(id int64) cluster.Ack { return cluster.Ack{ID: id, Executed: times[id]} }
	all := eras{
		{number: 1, archived: at(8), ledger: fixedAcks{ack(first), ack(second)}},
		{number: 2, start: at(10), archived: at(20), ledger: fixedAcks{ack(third)}, base: rowSet{first: at(1)}},
	}
	for _, c := range []struct {
		second int64
		ids    []int64
		right  bool
	}{
		{2, []int64{first}, true},
		{2, []int64{first, second}, false},
		{5, []int64{first, second}, true},
		{5, []int64{first}, false},
		{15, []int64{first, third}, true},
		{15, []int64{first}, false},
		{15, []int64{third}, false},
		{15, []int64{first, second}, false},
		{15, []int64{first, third, -1}, false},
	} {
		got := rowSet{}
		for _, id := range c.ids {
			got[id] = times[id]
		}
		if err := all.check(got, at(c.second)); (err == nil) != c.right {
			t.Errorf("rows %x in second %d: got %v", c.ids, c.second, err)
		}
	}
}
