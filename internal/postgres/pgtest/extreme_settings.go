package pgtest

import (
	"cmp"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
)

// Setting holds the columns of pg_settings that define the valid values of a parameter.
type Setting struct {
	Name, Context, Kind, Unit, Min, Max, Boot string
	EnumValues                                []string
}

// Settings reads the parameters of the given contexts from a running server.
func Settings(t testing.TB, dsn string, contexts ...string) []Setting {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	rows, err := conn.Query(t.Context(),
		`SELECT name, context, vartype, COALESCE(unit, ''), COALESCE(min_val, ''), COALESCE(max_val, ''),
		COALESCE(boot_val, ''), COALESCE(enumvals, '{}') FROM pg_settings WHERE context = ANY($1) ORDER BY name`,
		contexts)
	if err != nil {
		t.Fatal(err)
	}
	all, err := pgx.CollectRows(rows, pgx.RowToStructByPos[Setting])
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// extremeOverrides returns extreme values for parameters where they cannot be derived from the type.
func extremeOverrides() map[string][]string {
	return map[string][]string{
		"search_path":               {"unkind", ""},
		"DateStyle":                 {"German", "SQL, DMY", "Postgres, MDY"},
		"TimeZone":                  {"Asia/Kathmandu", "EST5EDT"},
		"log_timezone":              {"Asia/Kathmandu"},
		"session_preload_libraries": {"no_such_library"},
		"local_preload_libraries":   {"no_such_library"},
		"default_tablespace":        {"no_such_space"},
		"temp_tablespaces":          {"no_such_space"},
		"log_line_prefix":           {"%q%%", ""},
		"log_filename":              {"x"},
		"unix_socket_directories":   {"/nowhere"},
		"shared_preload_libraries":  {"no_such_library"},
		"transaction_timeout":       {"1s", "0"}, // a login runs in a transaction that uses the server's value
		// The real maximums would need too much of the memory that the tests share.
		"max_connections":                 {"100", "1"},
		"superuser_reserved_connections":  {"99", "0"},
		"max_worker_processes":            {"100", "0"},
		"max_wal_senders":                 {"100", "0"},
		"max_replication_slots":           {"100", "0"},
		"max_prepared_transactions":       {"100", "0"},
		"autovacuum_max_workers":          {"100", "1"},
		"max_locks_per_transaction":       {"100", "10"},
		"max_pred_locks_per_transaction":  {"100", "10"},
		"track_activity_query_size":       {"10000", "100"},
		"max_logical_replication_workers": {"100", "0"},
		"wal_buffers":                     {"64MB", "32kB"},
	}
}

// ExtremeValues returns valid but hostile values: the minimum, the maximum, and each enum or boolean value.
func (s Setting) ExtremeValues() []string {
	if v, ok := extremeOverrides()[s.Name]; ok {
		return v
	}
	switch s.Kind {
	case "bool":
		return []string{"on", "off"}
	case "enum":
		return s.EnumValues
	case "integer", "real":
		out := []string{s.Max, s.Min}
		if s.Min == "0" || s.Min == "-1" {
			out = append(out, "1") // 0 and -1 often disable a feature
		}
		return out
	}
	return nil
}

// Rounds combines the extreme values of many parameters into configurations with at most one value per parameter.
func Rounds(all []Setting) []map[string]string {
	var out []map[string]string
	for _, s := range all {
		for i, v := range s.ExtremeValues() {
			if i == len(out) {
				out = append(out, map[string]string{})
			}
			out[i][s.Name] = v
		}
	}
	return out
}

// Culprits finds by bisection the settings that make try fail. Settings that fail only in combination are reported as
// one entry.
func Culprits(settings map[string]string, try func(map[string]string) error) map[string]error {
	err := try(settings)
	if err == nil {
		return nil
	}
	names := slices.SortedFunc(maps.Keys(settings),
		func(a, b string) int { return cmp.Compare(strings.ToLower(a), strings.ToLower(b)) })
	if len(names) < 2 {
		return map[string]error{name(settings, names): err}
	}
	found := map[string]error{}
	for _, half := range [][]string{names[:len(names)/2], names[len(names)/2:]} {
		part := map[string]string{}
		for _, n := range half {
			part[n] = settings[n]
		}
		maps.Copy(found, Culprits(part, try))
	}
	if len(found) == 0 {
		found[name(settings, names)] = err
	}
	return found
}

func name(settings map[string]string, names []string) string {
	var out []string
	for _, n := range names {
		out = append(out, n+"="+settings[n])
	}
	return strings.Join(out, " ")
}

// StartsWith starts the server with additional settings and returns an error if the start fails. The server is stopped
// afterward.
func (s *Server) StartsWith(t testing.TB, more map[string]string) error {
	t.Helper()
	s.Stop()
	var args []string
	for _, n := range slices.Sorted(maps.Keys(more)) {
		args = append(args, "-c", n+"="+more[n])
	}
	s.Postmaster = Launch(t, s.bin, append(args, s.args...), os.Environ()) // the server's addresses take precedence
	defer s.Crash()
	var err error
	Wait(t, "the server is ready or has exited", func() (bool, string) {
		select {
		case <-s.Done():
			err = errors.New(s.Log())
			return true, ""
		default:
			pid, _ := os.ReadFile(filepath.Join(s.DataDir, "postmaster.pid"))
			return strings.Contains(string(pid), "\nready"), string(pid)
		}
	})
	return err
}
