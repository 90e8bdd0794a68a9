package replay

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

func TestPostmasterPID_NeverThatOfAnotherServer(t *testing.T) {
	for text, want := range map[string]int{
		"42\n/verify/data\n1700000000\n": 42,
		"42\n/data\n1700000000\n":        0, // from the backup
		"42\n":                           0,
		"":                               0,
		"1\n/verify/data\n":              0,
		"-42\n/verify/data\n":            0, // a single-user backend; kill(2) would signal a process group
	} {
		if got := postmasterPID(text, "/verify/data"); got != want {
			t.Errorf("%q: got %d", text, got)
		}
	}
}

func TestSettings_IsolateTheServer(t *testing.T) {
	s := &Server{opt: Options{DataDir: t.TempDir(), RunDir: "/run", Host: Host{Parameters: map[string]string{
		"archive_command": "archive %p", "listen_addresses": "*", "primary_conninfo": "host=a", "data_directory": "/data",
		"unix_socket_directories": "/tmp", "shared_preload_libraries": "pg_cron",
	}}}}
	settings, _ := s.settings() // there is no pg_control
	for name, want := range map[string]string{
		"archive_command": "", "listen_addresses": "", "primary_conninfo": "", "data_directory": "",
		"unix_socket_directories": "/run", "max_logical_replication_workers": "0", "recovery_target_action": "pause",
		"shared_preload_libraries": "pg_cron", "cron.launch_active_jobs": "off",
	} {
		if settings[name] != want {
			t.Errorf("%s is %q, want %q", name, settings[name], want)
		}
	}
	if _, set := settings["listen_addresses"]; !set {
		t.Error("listen_addresses has its default, localhost")
	}
}

func TestPrepare_ListsOnlySelectedWAL(t *testing.T) {
	const size = 16 << 20
	o := Options{
		DataDir: t.TempDir(), RunDir: t.TempDir(),
		Catalog:   repo.Catalog{SegmentSize: size, Histories: map[pgstate.Timeline]repo.History{2: {}}},
		Selection: repo.Selection{Backup: backupapi.Backup{StartLSN: 2*size + 40}, EndLSN: 4 * size},
	}
	for n := range pgstate.LSN(6) {
		o.Catalog.Segments = append(o.Catalog.Segments, repo.Segment{Timeline: 2, Start: n * size})
	}
	auto := filepath.Join(o.DataDir, autoConf)
	err := errors.Join(os.WriteFile(auto, []byte("archive_command = 'archive %p'"), 0o600), (&Server{opt: o}).prepare())
	listed, _ := os.ReadFile(filepath.Join(o.RunDir, "listed"))
	want := []string{"00000002.history", "000000020000000000000002", "000000020000000000000003"}
	if got := strings.Fields(string(listed)); err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v", got, err)
	}
	if _, err := os.Stat(auto); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the backup's %s would override the settings", autoConf)
	}
}

func TestFailure_FromOutput(t *testing.T) {
	failed := []string{"ERROR: access denied", failedPrefix + "A"}
	for name, tc := range map[string]struct {
		lines []string
		want  string
	}{
		"a few failed fetches": {lines: slices.Repeat(failed, maxFailures-1)},
		"too many":             {slices.Repeat(failed, maxFailures), "could not fetch A from the repository: ERROR: access denied"},
		"not in a row":         {lines: slices.Repeat(append(failed[:2:2], fetchedPrefix+"A"), maxFailures)},
		"a damaged segment": {
			slices.Repeat([]string{fetchedPrefix + "A", serverPrefix + "LOG:  invalid record length"}, maxRefetches),
			"could not replay WAL segment A: invalid record length",
		},
		"a history file is polled": {lines: slices.Repeat([]string{fetchedPrefix + "00000002.history"}, maxRefetches)},
	} {
		out := &output{outputState: outputState{fetches: map[string]int{}}}
		for _, line := range tc.lines {
			out.add(line)
		}
		s := &Server{opt: Options{FetchFailed: func(err error) error { return err }}}
		if err := s.failure(out.state()); (err == nil) != (tc.want == "") || !strings.Contains(fmt.Sprint(err), tc.want) {
			t.Errorf("%s: got %v, want %q", name, err, tc.want)
		}
	}
}
