package managed

import (
	"encoding/json"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
)

// scheduleBackup records a backup of member a that runs for an hour and then fails.
func (f fixture) scheduleBackup(id uint64) {
	record := func(status feature.Status) {
		value, _ := json.Marshal(feature.Record{ID: id, Kind: backupapi.Kind, Member: "a", Status: status})
		put := dcs.Op{Key: fmt.Sprint(dcs.PrefixOperation, id), Value: value}
		if _, err := f.store.Apply(f.t.Context(), dcs.Txn{Then: []dcs.Op{put}}); err != nil {
			f.t.Error(err)
		}
	}
	record(feature.Running)
	time.AfterFunc(time.Hour, func() { record(feature.Failed) })
}

func TestBackupRequest_WaitsForOtherBackups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, begin := newFixture(t), time.Now()
		f.scheduleBackup(1)
		var hours []int
		refused := errors.New("no backup repository")
		_, err := afterOtherBackups(t.Context(), feature.Env{Store: f.store}, func() (feature.Record, error) {
			if hours = append(hours, int(time.Since(begin).Hours())); len(hours) == 1 {
				f.scheduleBackup(2)
				return feature.Record{}, feature.ErrConflict
			}
			return feature.Record{}, refused
		})
		if !errors.Is(err, refused) || fmt.Sprint(hours) != "[1 2]" {
			t.Errorf("got the error %v after attempts in the hours %v", err, hours)
		}
	})
}
