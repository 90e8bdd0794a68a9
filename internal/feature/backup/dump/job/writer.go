package job

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"strings"

	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/feature/backup/dump"
)

// writerKey is created before the cluster's first dump. No backup contains it, so a restored copy gets another ID. It
// has the prefix of the keys that survive pgha-agent recover.
const writerKey storekey.Key[dump.Writer] = "pgha/archive/dumps"

func (d dumper) identifiers() (scope, systemID string) {
	return d.host.Settings().Config.Scope, dcs.Decode(d.host.Snapshot()).Initialize.SystemID
}

// completeWriter returns a function that gives a Writer its ID, and the dumps that older versions have made for this
// cluster. Their names are also those of a copy's dumps, so only the cluster's record of its last dump shows whose they
// are.
func (d dumper) completeWriter(ctx context.Context) func(*dump.Writer) {
	var last dump.Result
	for _, j := range d.backups.Jobs(ctx) {
		if j.Name == dumpapi.Kind {
			_ = json.Unmarshal(j.Result, &last) // there is no result before the first dump
		}
	}
	withoutID := strings.HasSuffix(last.Name, dump.Writer{}.Suffix(d.identifiers()))
	return func(w *dump.Writer) {
		w.ID = cmp.Or(w.ID, rand.Text())
		if withoutID {
			w.LastWithoutID = max(w.LastWithoutID, last.Name)
		}
	}
}
