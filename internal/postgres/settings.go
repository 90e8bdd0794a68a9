package postgres

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"sort"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// defaultSettings returns pgha's defaults. They come first in postgresql.conf, so the original file and the user's
// parameters override them.
func defaultSettings(standby bool) map[string]string {
	m := map[string]string{
		// PostgreSQL's default of 5 s can delay a promotion or an upstream change by that long.
		"wal_retrieve_retry_interval": "100ms",
		// Limits the age of standby feedback on an idle primary. With the default of 10 s, confirming a change of
		// synchronous standbys takes that long.
		"wal_receiver_status_interval": "1s",
		// One syncfs replaces an fsync of every file, which otherwise dominates a restart after a crash.
		"recovery_init_sync_method": "syncfs",
	}
	if standby {
		// A WAL receiver reads no messages while it waits for its disk, so a shorter timeout would drop the connection
		// on slow commits. Real failures are handled sooner: a voter that loses the primary freezes, and a standby that
		// sees a new leader is repointed. The value is not set on a primary, where it would apply to subscriptions,
		// which may be idle for longer.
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

// compose merges the defaults, the user's parameters and the values that pgha enforces.
func (w *configWriter) compose() error {
	user := lowerKeys(w.spec.Parameters)
	for name := range user {
		location := name == "data_directory" || name == "config_file"
		if !conf.ValidName(name) || isRecoverySetting(name) || location {
			delete(user, name)
		}
	}
	w.settings, w.cmdline = user, map[string]string{}
	w.applyEnforced()
	if err := w.keepSync(); err != nil {
		return err
	}
	if err := w.applyShared(); err != nil {
		return err
	}
	err := w.recoverySettings()
	if w.spec.Standby && w.spec.Target != nil {
		for _, name := range recoveryTargets {
			delete(w.settings, name) // PostgreSQL rejects even an empty target after another one
		}
		maps.Copy(w.settings, w.spec.Target)
	}
	return err
}

// applyShared sets the parameters that must agree between primary and standbys. Each is the user's value or the
// default, but no lower than the data requires. It must be called again whenever a parameter is dropped or replaced.
func (w *configWriter) applyShared() error {
	for _, c := range pgoptions.SharedSettings() {
		v := sharedDefault(c, w.major, w.config.Data.Control)
		if given, ok := w.settings[c.Name]; ok {
			v, _ = c.Value(given) // configuration validation has already reported any error
		}
		w.settings[c.Name] = v
		if c.Argument {
			w.cmdline[c.Name] = v
		}
	}
	return w.applyFloor()
}

// sharedDefault returns the value of a shared parameter that the user has not set. Patroni's defaults do not depend on
// the version, and a cluster that runs with one of them keeps it. Otherwise a migration would leave a restart pending,
// and a pgha primary would pause the replay on Patroni's standbys.
func sharedDefault(c pgoptions.Shared, major int, control func() (wal.ControlData, error)) string {
	value := c.DefaultFor(major)
	if value == c.Default {
		return value
	}
	if data, err := control(); err == nil && strconv.Itoa(data.StandbyMinimums()[c.Name]) == c.Default {
		return c.Default
	}
	return value
}

// applyEnforced sets the parameters that the user cannot override.
func (w *configWriter) applyEnforced() {
	opt := w.config.Options()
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
	if w.spec.StandbySlots != nil && w.major >= failoverSlotsSince {
		w.settings[StandbySlotsSetting] = *w.spec.StandbySlots
	}
	if w.spec.SyncSlots && w.major >= failoverSlotsSince {
		w.settings[SyncSlotsSetting] = "on"
	}
	for _, f := range []struct{ guc, name string }{{"hba_file", "pg_hba.conf"}, {"ident_file", "pg_ident.conf"}} {
		path := cmp.Or(w.userFile(f.guc), w.inConfig(f.name))
		delete(w.settings, f.guc)
		if _, err := os.Stat(path); err == nil {
			w.settings[f.guc] = path
		}
	}
}

// applyFloor raises a standby's parameters to the primary's values recorded in pg_control. With lower values, replay
// cannot continue (row C-191).
func (w *configWriter) applyFloor() error {
	if !w.spec.Standby {
		return nil
	}
	c, err := w.config.Data.Control()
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

// Relaxed reports whether a parameter was raised to match the primary, and the primary has since lowered it. Rewriting
// the configuration then leads to a pending restart.
func (cf *ConfigFiles) Relaxed() bool {
	cf.mu.Lock()
	lifted, given := cf.lifted, cf.cmdline
	cf.mu.Unlock()
	if len(lifted) == 0 {
		return false
	}
	c, err := cf.Data.Control()
	return err == nil && slices.ContainsFunc(lifted, func(name string) bool {
		n, err := strconv.Atoi(given[name])
		return err == nil && c.StandbyMinimums()[name] < n
	})
}

// InsufficientSettings returns the parameters of the running standby that are lower than its WAL requires, or "".
// PostgreSQL pauses replay in that case.
func (s *Status) InsufficientSettings(ctx context.Context) (string, error) {
	c, err := s.Data.Control()
	if err != nil {
		return "", err
	}
	demands := c.StandbyMinimums()
	var small []string
	err = s.withConn(ctx, func(conn *pgx.Conn) error {
		rows, err := conn.Query(ctx, "SELECT name, setting::int FROM pg_settings WHERE name = ANY($1)",
			slices.Sorted(maps.Keys(demands)))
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

// recoverySettings sets the parameters of row H-091. A primary keeps only those that require a restart, with the values
// it had as a standby. Removing them would leave a restart pending after every promotion.
func (w *configWriter) recoverySettings() error {
	for _, name := range recoveryTargets {
		w.settings[name] = ""
	}
	w.settings["recovery_target_timeline"] = "latest"
	if w.major < 16 { // removed in 16; a trigger file left by a previous HA tool would promote the standby
		w.settings["promote_trigger_file"] = ""
	}
	if !w.spec.Unattended && (w.spec.Standby || w.spec.Synchronous) {
		// Recovery after a backend crash can end before WAL that was acknowledged. Only a start by the agent repairs a
		// standby's WAL first (RepairWAL), and compares a primary's WAL with that of its standbys afterwards.
		w.settings["restart_after_crash"] = "off"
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
	if w.restoreOff {
		w.settings["restore_command"], w.settings["recovery_min_apply_delay"] = "", "0" // as set by the freeze
	}
	w.wrapArchiveCommands()
	if w.spec.Frozen || w.spec.Upstream == nil {
		return nil
	}
	_, own := lowerKeys(w.spec.Parameters)["wal_sender_timeout"]
	info, err := w.config.primaryConnInfo(*w.spec.Upstream, w.major, own)
	if err != nil {
		return err
	}
	w.settings["primary_conninfo"] = info
	w.settings["primary_slot_name"] = w.spec.Upstream.Slot
	return nil
}

// restartSettings returns the parameters that require a restart, as listed by the server binary. The result is cached
// for the lifetime of the agent.
func (cf *ConfigFiles) restartSettings() map[string]bool {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	if cf.needRestart != nil {
		return cf.needRestart
	}
	out := map[string]bool{}
	for _, n := range []string{
		"listen_addresses", "port", "cluster_name", "wal_level", "hot_standby", "hba_file", "ident_file",
		"shared_buffers", "shared_preload_libraries", "archive_mode", "unix_socket_directories",
	} {
		out[n] = true
	}
	for _, c := range pgoptions.SharedSettings() {
		out[c.Name] = c.Argument
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	onLine := func(line string) { // Run returns only the tail of the output
		if f := strings.Split(line, "\t"); len(f) > 2 && strings.EqualFold(f[1], "postmaster") {
			out[strings.ToLower(f[0])] = true
		}
	}
	_, err := cf.runner.Run(ctx, proc.Cmd{
		Name: "postgres", Path: cf.bin("postgres"), Args: []string{"--describe-config"}, OnLine: onLine,
	})
	if err != nil {
		cf.log.Warn("could not list PostgreSQL parameters; changes that require a restart may go undetected",
			zap.Error(err))
		return out
	}
	cf.needRestart = out
	return out
}

var namedParameter = regexp.MustCompile(`parameter "([^"]+)"`)

// dropRefused validates the new file with the server binary, and drops the user's parameters that would prevent startup
// (rows C-188, C-189).
func (cf *ConfigFiles) dropRefused(w *configWriter) error {
	path := w.mainFile() + ".check"
	defer func() { _ = os.Remove(path) }()
	for range 20 {
		text, err := w.render(w.settings)
		if err != nil {
			return err
		}
		if err := cf.Data.WriteFile(path, []byte(text), 0o600); err != nil {
			return err
		}
		out, err := cf.checkConfig(path)
		if err == nil {
			return nil
		}
		found := false
		for line := range strings.SplitSeq(out, "\n") {
			m := namedParameter.FindStringSubmatch(line)
			if m == nil || !w.userSetting(strings.ToLower(m[1])) {
				continue
			}
			found = true
			_, logged, _ := strings.Cut(line, "LOG:  ")
			logged, _, _ = strings.Cut(logged, ` in file "`) // omit the name of the temporary file
			w.drop(strings.ToLower(m[1]), cmp.Or(logged, line))
		}
		if !found && !w.dropUnnamed(path, out) {
			w.changed.Refused = err.Error()
			cf.log.Warn("PostgreSQL rejects its configuration files and will not start until they are fixed",
				zap.Error(err))
			return nil
		}
	}
	return nil
}

// dropUnnamed drops one of the user's parameters whose error in output does not name it, such as
// standard_conforming_strings = off since version 19. It reports whether it found one. It overwrites path.
func (w *configWriter) dropUnnamed(path, output string) bool {
	if !strings.Contains(output, `.check" contains errors`) { // otherwise another file has the error
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	// An unchanged parameter is rarely the cause, for example after an upgrade of the programs.
	for _, names := range [][]string{slices.Clone(w.changed.Settings), slices.Sorted(maps.Keys(w.settings))} {
		names = slices.DeleteFunc(names, func(name string) bool { return !w.userSetting(name) })
		name := w.firstRejected(ctx, path, names)
		if name == "" {
			continue
		}
		// If this check fails, the caller reports the original error.
		rejected, _ := w.config.CheckParameters(ctx, map[string]string{name: w.settings[name]})
		if why, found := rejected[name]; found {
			w.drop(name, why)
			return true
		}
	}
	return false
}

// firstRejected returns the first of names that the server binary rejects, or the last one if it accepts all others.
// It returns "" if even an empty file is rejected, since every check also reads postgresql.auto.conf. It uses binary
// search, because each check starts a process while role changes wait for the lock on the files.
func (w *configWriter) firstRejected(ctx context.Context, path string, names []string) string {
	var settings []conf.Setting
	for _, name := range names {
		settings = append(settings, conf.Setting{Name: name, Value: w.settings[name]})
	}
	count := sort.Search(len(names), func(n int) bool {
		text, err := conf.RenderFile(nil, settings[:n])
		if err == nil {
			err = w.config.Data.WriteFile(path, []byte(text), 0o600)
		}
		if err == nil {
			_, err = w.config.runner.Run(ctx, w.config.checkCommand(path))
		}
		return err != nil
	})
	if count == 0 {
		return ""
	}
	return names[count-1]
}

// refusal records a value that the server rejected, the error, and the value used instead. held is true if it was
// rejected by a failed start.
type refusal struct {
	value, why, instead string
	held                bool
}

// drop removes a parameter and caches the refusal, so that it is not validated again. An out-of-range number is clamped
// to the limit (row C-188).
func (w *configWriter) drop(name, why string) {
	r := refusal{value: w.settings[name], why: why, instead: nearestLimit(why)}
	w.config.mu.Lock()
	w.config.refused[name] = r
	w.config.mu.Unlock()
	w.forget(name, why)
	if r.instead != "" {
		w.settings[name] = r.instead
	}
}

// outsideRange matches PostgreSQL's range error. All three numbers are in the parameter's base unit.
var outsideRange = regexp.MustCompile(
	`^([-+.0-9e]+).* is outside the valid range for parameter "[^"]+" \(([-+.0-9e]+).* \.\. ([-+.0-9e]+)`,
)

// nearestLimit returns the limit that a number exceeds, or "" if the error is not a range error.
func nearestLimit(logged string) string {
	m := outsideRange.FindStringSubmatch(logged)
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

// forgetRefused drops the values that were rejected earlier, or replaces them with their fallbacks.
func (w *configWriter) forgetRefused() {
	stopped := w.config.Data.RequireStopped() == nil
	w.config.mu.Lock()
	defer w.config.mu.Unlock()
	w.release()
	// The next start may use other programs, and even a minor release can add a parameter (output_plugin_libraries). A
	// running server must not get it, because an unknown parameter makes it ignore the whole file.
	if stopped {
		maps.DeleteFunc(w.config.refused, func(_ string, r refusal) bool { return !r.held })
	}
	for name, r := range w.config.refused {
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

// recordGiven saves the applied values of the user's parameters for the next start.
func (w *configWriter) recordGiven() {
	given := map[string]string{}
	for name, v := range w.settings {
		if w.userSetting(name) {
			given[name] = v
		}
	}
	w.config.given, w.config.wanted = given, lowerKeys(w.spec.Parameters)
}

// checkConfig parses a configuration file with the server binary. Errors after lc_messages are localized, so a failed
// check is repeated in English. The first run is still needed to validate lc_messages itself.
func (cf *ConfigFiles) checkConfig(path string) (output string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	h := cf.checkCommand(path)
	output, err = cf.runner.Run(ctx, h)
	if err == nil {
		return output, nil
	}
	h.Args = append(h.Args, "--lc_messages=C")
	if english, again := cf.runner.Run(ctx, h); again != nil {
		return english, again
	}
	return output, err
}

func (cf *ConfigFiles) checkCommand(path string) proc.Cmd {
	return proc.Cmd{
		Name: "postgres", Path: cf.bin("postgres"),
		Args: []string{"-D", cf.opt.DataDir, "--config-file=" + path, "-C", "config_file"},
	}
}

// userSetting reports whether a parameter in the file comes from the user.
func (w *configWriter) userSetting(name string) bool {
	_, in := w.settings[name]
	_, given := lowerKeys(w.spec.Parameters)[name]
	_, given2 := lowerKeys(w.spec.RecoveryConf)[name]
	return in && (given || given2)
}

// forgetRestartSettings discards the result of restartSettings, which depends on the version of the programs.
func (cf *ConfigFiles) forgetRestartSettings() {
	cf.mu.Lock()
	defer cf.mu.Unlock()
	cf.needRestart = nil
}

// CheckParameters has the server binary parse each parameter, without affecting a running server. It returns
// PostgreSQL's message for each one that it rejects, and an error if the check itself fails. Include directives
// are not checked.
func (cf *ConfigFiles) CheckParameters(ctx context.Context, parameters map[string]string) (map[string]string, error) {
	path := cf.Data.StatePath("check-" + rand.Text() + ".conf")
	defer func() { _ = os.Remove(path) }()
	rejected := map[string]string{}
	// One run per parameter, because PostgreSQL does not look at any value once it has found an unknown name.
	for name, value := range parameters {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		// A directive would be resolved relative to the temporary file, and the errors would quote any file it names.
		if conf.IsInclude(name) {
			continue
		}
		text, err := conf.RenderFile(nil, []conf.Setting{{Name: name, Value: value}})
		if err != nil {
			rejected[name] = err.Error()
			continue
		}
		if err := cf.Data.WriteFile(path, []byte(text), 0o600); err != nil {
			return nil, fmt.Errorf("could not check parameter %s: %w", name, err)
		}
		out, err := cf.checkConfig(path)
		switch {
		case strings.Contains(out, "contains errors"):
			rejected[name] = parameterError(out)
		case err != nil:
			return nil, fmt.Errorf("could not check parameter %s: %w", name, err)
		}
	}
	return rejected, nil
}

// parameterError extracts the message about a parameter, with its detail and hint, from the output of checkConfig.
func parameterError(output string) string {
	var parts []string
	for line := range strings.Lines(output) {
		for _, level := range []string{"LOG:  ", "DETAIL:  ", "HINT:  "} {
			if _, text, ok := strings.Cut(line, level); ok {
				text, _, _ = strings.Cut(text, ` in file "`) // omit the name of the temporary file
				parts = append(parts, strings.TrimSuffix(strings.TrimSpace(text), "."))
			}
		}
	}
	return strings.Join(parts, "; ")
}
