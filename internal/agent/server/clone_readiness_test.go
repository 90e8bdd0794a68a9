package server

import (
	"path/filepath"
	"testing"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// Regression: an adopted server first runs as a standby, so its pg_control still had the previous wal_log_hints.
func TestRewindObstacles_AdviseHintsOnlyIfDisabled(t *testing.T) {
	bin, data := pgtest.BinDir(t), filepath.Join(pgtest.Dir(t), "data")
	pgtest.Run(t, filepath.Join(bin, "initdb"), "--no-sync", "--data-checksums", data)
	pgtest.Run(t, filepath.Join(bin, "pg_checksums"), "--no-sync", "--disable", data)
	pg, err := postgres.New(postgres.Options{DataDir: data, BinDir: bin}, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]int{`{}`: 0, `{"postgresql": {"parameters": {"wal_log_hints": false}}}`: 1} {
		dynamic, _, _ := config.ParseDynamic([]byte(text))
		set := &Settings{Effective: config.Effective(new(config.Config), dynamic)}
		if got := (&serverData{pg: pg, settings: func() *Settings { return set }}).rewindObstacles(); len(got) != want {
			t.Errorf("%s: got %v", text, got)
		}
	}
}
