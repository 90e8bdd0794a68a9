package rolechange

import (
	"context"
	"encoding/json"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
)

func encode(t *testing.T, r Record) string {
	t.Helper()
	text, err := json.Marshal(r)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// forgetfulStore applies every transaction, but loses the response to every second one.
type forgetfulStore struct {
	Store
	applied int
}

func (s *forgetfulStore) Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	result, err := s.Store.Apply(ctx, txn)
	if s.applied++; s.applied%2 == 1 {
		return dcs.TxnResult{}, dcs.ErrUnknownOutcome
	}
	return result, err
}

func TestSave_StoresOnceAndKeepsTheNewest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.NewServer(func() time.Duration { return 0 }).Store("/service/x")
		defer store.Close()
		_, err := store.Apply(t.Context(), dcs.Txn{Then: []dcs.Op{
			{Key: dcs.KeyInitialize, Value: []byte("1")}, {Key: dcs.KeyRoleChanges, Value: []byte("garbage")},
		}})
		if err != nil {
			t.Fatal(err)
		}
		r := NewRecorder(nil, nil, &forgetfulStore{Store: store})
		for epoch := range uint64(MaxRecords + 3) {
			r.save(t.Context(), zap.NewNop(), Record{Epoch: epoch, Time: time.Now().UTC(), To: "a"})
		}
		snapshot, err := store.Load(t.Context())
		records := Decode(snapshot)
		if err != nil || len(records) != MaxRecords {
			t.Fatalf("got %d records: %v", len(records), err)
		}
		for i, record := range records {
			if record.Epoch != uint64(i+3) {
				t.Fatalf("record %d has epoch %d", i, record.Epoch)
			}
		}
	})
}

func TestRecord_LossText(t *testing.T) {
	for want, r := range map[string]Record{
		"unknown":                 {},
		"at least 2.0 KiB of WAL": {LagBytes: 2048},
		"none":                    {Lost: []dcs.Loss{{Member: "b", Bytes: 120}}},
		"2 transactions":          {Lost: []dcs.Loss{{Member: "c", Transactions: 1}, {Member: "b", Transactions: 2}}},
		"at least 1 transaction":  {Lost: []dcs.Loss{{Member: "c", Transactions: 1}}},
		"at least 3 transactions": {Lost: []dcs.Loss{{Member: "b", Transactions: 3, AtLeast: true}}},
		"at least 1.0 KiB of WAL": {LagBytes: 1024, Lost: []dcs.Loss{{Member: "b"}}},
		"1 transaction":           {Rule: quorumRule, Lossless: true, Lost: []dcs.Loss{{Member: "b", Transactions: 1}}},
	} {
		if r.From = "b"; r.LossText() != want {
			t.Errorf("got %q, want %q", r.LossText(), want)
		}
	}
}
