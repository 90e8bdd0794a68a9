package postgres

import (
	"cmp"
	"context"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/pgoptions"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// defaultSettings stand first in postgresql.conf, so that the original file and the user's
// parameters override them.
func defaultSettings(standby bool) map[string]string {
	m := map[string]string{
		// At PostgreSQL's own 5 s a promotion or a re-pointed standby can sleep through all of it.
		"wal_retrieve_retry_interval": "100ms",
		// How old a standby's word may be on an idle primary. At 10 s a changed synchronous setting
		// is not seen to be in force for that long.
		"wal_receiver_status_interval": "1s",
		// One call instead of opening each file: most of the time of a restart after a crash.
		"recovery_init_sync_method": "syncfs",
	}
	if standby {
		// A receiver that waits for its disk hears nothing meanwhile, and would take the primary for dead at each commit. Who
		// knows better ends it sooner: a voter that lost sight of the primary freezes, and whoever hears of another leader is
		// pointed there. On a primary it would be the timeout of its subscriptions, which may be idle for longer.
		m["wal_receiver_timeout"] = streamTimeout
	}
	return m
}

func isRecoverySetting(name string) bool {
	switch name {
	case "primary_conninfo", "primary_slot_name", "restore_command", "archive_cleanup_command",
		"recovery_end_command", "recovery_min_apply_delay", "promote_trigger_file", "trigger_file", "standby_mode":
		return true
	}
	return strings.HasPrefix(name, "recovery_target")
}

func lowerKeys(m map[string]string) map[string]string {
	out := make(map[string]string, len(m))
	for _, k := range slices.Sorted(maps.Keys(m)) {
		out[strings.ToLower(k)] = m[k]
	}
	return out
}

// compose merges defaults, the user's parameters and what pgha decides.
func (w *configWriter) compose() error {
	user := lowerKeys(w.spec.Parameters)
	for name := range user {
		if !conf.ValidName(name) || isRecoverySetting(name) || name == "data_directory" || name == "config_file" {
			delete(user, name)
		}
	}
	w.settings, w.cmdline = user, map[string]string{}
	w.decided()
	if err := w.keepSync(); err != nil {
		return err
	}
	if err := w.control(); err != nil {
		return err
	}
	return w.recoverySettings()
}

// control puts in what primary and standbys must agree on: what the user gave, or else the default, and no less than this
// data demands. It is asked again whenever a setting was taken out or exchanged.
func (w *configWriter) control() error {
	for _, c := range pgoptions.SharedSettings() {
		v := c.Default
		if given, ok := w.settings[c.Name]; ok {
			v, _ = c.Value(given) // the agent's configuration has said what is wrong with it
		}
		w.settings[c.Name] = v
		if c.Argument {
			w.cmdline[c.Name] = v
		}
	}
	return w.applyFloor()
}

// decided are the settings that the user cannot override.
func (w *configWriter) decided() {
	opt := w.s.Options()
	set := func(name, value string) { w.settings[name], w.cmdline[name] = value, value }
	if opt.ListenAddresses != "" {
		set("listen_addresses", opt.ListenAddresses)
	}
	set("port", strconv.Itoa(opt.Port))
	if opt.Scope != "" {
		set("cluster_name", opt.Scope)
	}
	if w.spec.SyncNames != nil {
		w.settings[SyncNamesSetting] = *w.spec.SyncNames
	}
	for _, f := range []struct{ guc, name string }{{"hba_file", "pg_hba.conf"}, {"ident_file", "pg_ident.conf"}} {
		path := cmp.Or(w.userFile(f.guc), w.inConfig(f.name))
		delete(w.settings, f.guc)
		if _, err := os.Stat(path); err == nil {
			w.settings[f.guc] = path
		}
	}
}

// applyFloor lifts settings on a standby to what the primary had when it wrote pg_control:
// with less, replay refuses to go on (row C-191).
func (w *configWriter) applyFloor() error {
	if !w.spec.Standby {
		return nil
	}
	c, err := w.s.Data.Control()
	if err != nil {
		return err
	}
	for name, floor := range c.StandbyMinimums() {
		if n, err := strconv.Atoi(w.settings[name]); err == nil && n < floor {
			v := strconv.Itoa(floor)
			w.settings[name], w.cmdline[name] = v, v
			w.lifted = append(w.lifted, name)
		}
	}
	return nil
}

// Relaxed says that this standby was given a setting for its primary's sake, which needs less by now: written anew, the files have a restart pending.
func (s *Server) Relaxed() bool {
	s.mu.Lock()
	lifted, given := s.lifted, s.cmdline
	s.mu.Unlock()
	if len(lifted) == 0 {
		return false
	}
	c, err := s.Data.Control()
	return err == nil && slices.ContainsFunc(lifted, func(name string) bool {
		n, err := strconv.Atoi(given[name])
		return err == nil && c.StandbyMinimums()[name] < n
	})
}

// Outgrown names the settings of the running standby that are smaller than its log demands, for which PostgreSQL pauses the
// replay; empty: none.
func (s *Server) Outgrown(ctx context.Context) (string, error) {
	c, err := s.Data.Control()
	if err != nil {
		return "", err
	}
	demands := c.StandbyMinimums()
	var small []string
	err = s.withKept(ctx, func(conn *pgx.Conn) error {
		rows, err := conn.Query(ctx, "SELECT name, setting::int FROM pg_settings WHERE name = ANY($1)", slices.Sorted(maps.Keys(demands)))
		if err != nil {
			return err
		}
		var name string
		var now int
		_, err = pgx.ForEachRow(rows, []any{&name, &now}, func() error {
			if now < demands[name] {
				small = append(small, name)
			}
			return nil
		})
		return err
	})
	slices.Sort(small)
	return strings.Join(small, ", "), err
}

// recoverySettings are those of row H-091. A primary has only those that cannot change without a
// restart, as the standby that it was had them: taking them away would leave a restart pending
// after every promotion.
func (w *configWriter) recoverySettings() error {
	for _, name := range targets() {
		w.settings[name] = ""
	}
	w.settings["recovery_target_timeline"] = "latest"
	if w.major < 16 { // later versions have none; a file of that name, left by an older manager, would promote a standby
		w.settings["promote_trigger_file"] = ""
	}
	if !w.spec.Standby {
		return nil
	}
	for name, v := range lowerKeys(w.spec.RecoveryConf) {
		switch {
		case name == "standby_mode", name == "primary_conninfo", name == "primary_slot_name",
			strings.HasPrefix(name, "recovery_target"), strings.HasSuffix(name, "trigger_file"):
		default:
			w.settings[name] = v
		}
	}
	w.settings["primary_conninfo"], w.settings["primary_slot_name"] = "", ""
	if !w.spec.Unattended {
		// A standby that lost a backend begins anew from its log. Only MendWAL, before a start of ours, makes sure that
		// it finds all that it has acknowledged.
		w.settings["restart_after_crash"] = "off"
	}
	if w.restoreOff {
		w.settings["restore_command"], w.settings["recovery_min_apply_delay"] = "", "0" // as the freeze left them
	}
	if w.spec.Frozen || w.spec.Upstream == nil {
		return nil
	}
	_, own := lowerKeys(w.spec.Parameters)["wal_sender_timeout"]
	info, err := w.s.primaryConnInfo(*w.spec.Upstream, w.major, own)
	if err != nil {
		return err
	}
	w.settings["primary_conninfo"] = info
	w.settings["primary_slot_name"] = w.spec.Upstream.Slot
	return nil
}

// restartSettings are those that a reload does not take over: the server binary lists them.
// It is asked once in the life of the agent.
func (s *Server) restartSettings() map[string]bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.needRestart != nil {
		return s.needRestart
	}
	out := map[string]bool{}
	for _, n := range []string{"listen_addresses", "port", "cluster_name", "wal_level", "hot_standby", "hba_file", "ident_file", "shared_buffers", "shared_preload_libraries", "archive_mode", "unix_socket_directories"} {
		out[n] = true
	}
	for _, c := range pgoptions.SharedSettings() {
		out[c.Name] = c.Argument
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	note := func(line string) { // the output that run returns is the end of it
		if f := strings.Split(line, "\t"); len(f) > 2 && strings.EqualFold(f[1], "postmaster") {
			out[strings.ToLower(f[0])] = true
		}
	}
	_, err := s.runner.Run(ctx, proc.Cmd{Name: "postgres", Path: s.bin("postgres"), Args: []string{"--describe-config"}, OnLine: note})
	if err != nil {
		s.log.Warn("the server does not list its settings; some that need a restart may go unseen", zap.Error(err))
		return out
	}
	s.needRestart = out
	return out
}

// dropRefused has the server itself read the new file, and takes the user's settings out that
// it would refuse to start with (rows C-188, C-189).
func (s *Server) dropRefused(w *configWriter) error {
	path := w.mainFile() + ".check"
	defer func() { _ = os.Remove(path) }()
	bad := regexp.MustCompile(`parameter "([^"]+)"`)
	for range 20 {
		text, err := w.render(w.settings)
		if err != nil {
			return err
		}
		if err := s.Data.WriteFile(path, []byte(text), 0o600); err != nil {
			return err
		}
		out, err := s.checkConfig(path)
		if err == nil {
			return nil
		}
		found := false
		for line := range strings.SplitSeq(out, "\n") {
			m := bad.FindStringSubmatch(line)
			if m == nil || !w.userSetting(strings.ToLower(m[1])) {
				continue
			}
			found = true
			_, said, _ := strings.Cut(line, "LOG:  ")
			said, _, _ = strings.Cut(said, ` in file "`) // which is there for the question only
			w.drop(strings.ToLower(m[1]), cmp.Or(said, line))
		}
		if !found {
			w.changed.Refused = err.Error()
			s.log.Warn("the server refuses its configuration", zap.Error(err))
			return nil
		}
	}
	return nil
}

// refusal is a value that the server refused, and what it said. Held: it refused to start, and has another value instead.
type refusal struct {
	value, why, instead string
	held                bool
}

// drop takes a setting out and remembers it, so that the server is not asked again each time. A number out of range is cut to the limit (row C-188).
func (w *configWriter) drop(name, why string) {
	r := refusal{value: w.settings[name], why: why, instead: nearestLimit(why)}
	w.s.mu.Lock()
	w.s.refused[name] = r
	w.s.mu.Unlock()
	w.forget(name, why)
	if r.instead != "" {
		w.settings[name] = r.instead
	}
}

// outsideRange is what the server says of a number. All of them are in the setting's own unit.
var outsideRange = regexp.MustCompile(`^([-+.0-9e]+).* is outside the valid range for parameter "[^"]+" \(([-+.0-9e]+).* \.\. ([-+.0-9e]+)`)

// nearestLimit is the limit that a number is beyond; empty: the server refuses it for another reason.
func nearestLimit(said string) string {
	m := outsideRange.FindStringSubmatch(said)
	if m == nil {
		return ""
	}
	given, err := strconv.ParseFloat(m[1], 64)
	least, err2 := strconv.ParseFloat(m[2], 64)
	switch {
	case err != nil || err2 != nil:
		return ""
	case given < least:
		return m[2]
	}
	return m[3]
}

func (w *configWriter) forget(name, why string) {
	w.changed.Dropped[name] = why
	delete(w.settings, name)
	delete(w.cmdline, name)
}

// forgetRefused takes out what the server refused before, or puts in what it started with.
func (w *configWriter) forgetRefused() {
	w.s.mu.Lock()
	defer w.s.mu.Unlock()
	w.release()
	for name, r := range w.s.refused {
		if v, in := w.settings[name]; in && v == r.value && w.userSetting(name) {
			_, atStart := w.cmdline[name]
			w.forget(name, r.why)
			if r.instead != "" {
				w.settings[name] = r.instead
			}
			if r.instead != "" && atStart {
				w.cmdline[name] = r.instead
			}
		}
	}
}

// noteGiven keeps what the user's settings have come to, for the next start.
func (w *configWriter) noteGiven() {
	given := map[string]string{}
	for name, v := range w.settings {
		if w.userSetting(name) {
			given[name] = v
		}
	}
	w.s.given, w.s.wanted = given, lowerKeys(w.spec.Parameters)
}

// checkConfig has the server's own parser read a configuration file. Once it has read lc_messages it complains in that language, so
// it is asked again in English, in which it does not look at lc_messages.
func (s *Server) checkConfig(path string) (output string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	h := proc.Cmd{Name: "postgres", Path: s.bin("postgres"), Args: []string{"-D", s.opt.DataDir, "--config-file=" + path, "-C", "config_file"}}
	if output, err = s.runner.Run(ctx, h); err == nil {
		return output, nil
	}
	h.Args = append(h.Args, "--lc_messages=C")
	if english, again := s.runner.Run(ctx, h); again != nil {
		return english, again
	}
	return output, err
}

// userSetting says whether a setting in the file is one that the user gave.
func (w *configWriter) userSetting(name string) bool {
	_, in := w.settings[name]
	_, given := lowerKeys(w.spec.Parameters)[name]
	_, given2 := lowerKeys(w.spec.RecoveryConf)[name]
	return in && (given || given2)
}
