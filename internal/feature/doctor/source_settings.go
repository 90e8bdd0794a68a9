package doctor

import (
	"context"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/problem"
)

// fileSetting is a line of one of the source's configuration files.
type fileSetting struct {
	File, Name, Value string
	// Kept is true if the copy reads the line. The agent replaces Patroni's postgresql.conf, but includes the original.
	Kept bool
	// Outside is true if the file is not in the data directory.
	Outside bool
}

const fileSettingsQuery = `SELECT sourcefile, lower(name), setting,
		sourcefile LIKE '%/postgresql.auto.conf' OR starts_with(main, dir) AND
			(sourcefile <> main OR (pg_stat_file('postgresql.base.conf', true)).size IS NULL),
		NOT starts_with(sourcefile, dir)
	FROM pg_file_settings, current_setting('config_file') main, concat(current_setting('data_directory'), '/') dir
	WHERE name IS NOT NULL ORDER BY seqno`

var (
	// enforcedSetting matches the parameters that the agent overrides in every file.
	enforcedSetting = regexp.MustCompile(`^(data_directory|listen_addresses|port|cluster_name|primary_.*|recovery_.*|` +
		`restore_command|archive_cleanup_command|promote_trigger_file)$`)
	// generatedSetting matches those that the generated file sets, which only ALTER SYSTEM overrides.
	generatedSetting = regexp.MustCompile(`^(ssl|ssl_(ca|cert|key)_file|unix_socket_directories|hba_file|ident_file)$`)
	// localSetting matches those that name the source's programs, files or standbys.
	localSetting = regexp.MustCompile(
		`_(command|file|dir|directory|directories|library)$|^ssl$|^synchronous_standby_names$`,
	)
)

// checkFiles checks the lines of the configuration files that the copy inherits, and lists the others.
func (e *sourceExam) checkFiles(ctx context.Context) error {
	rows, _ := e.source.Query(ctx, fileSettingsQuery) // CollectRows returns the error
	lines, err := pgx.CollectRows(rows, pgx.RowToStructByPos[fileSetting])
	if err != nil {
		return err
	}
	var lost, outside []string
	for _, l := range lines {
		altered := filepath.Base(l.File) == "postgresql.auto.conf"
		shared := slices.ContainsFunc(pgoptions.SharedSettings(), func(s pgoptions.Shared) bool {
			return s.Name == l.Name
		})
		switch {
		case l.Kept && l.Outside:
			outside = append(outside, l.File)
		case shared || enforcedSetting.MatchString(l.Name) || generatedSetting.MatchString(l.Name) && !altered:
		case l.Kept:
			e.checkInherited(ctx, l, altered)
		case strings.HasSuffix(l.Name, "_preload_libraries"):
			e.checkReplacedLibraries(l)
		case !localSetting.MatchString(l.Name):
			lost = append(lost, l.Name) // the value of an application's parameter may be a secret
		}
	}
	outside = slices.Compact(outside)
	if len(outside) > 0 {
		e.add(problem.Critical, "setting",
			"the configuration includes files outside the data directory: "+summarize(outside),
			"remove the include on the source, and set its parameters through Patroni")
	}
	if len(lost) > 0 {
		e.add(problem.Info, "parameters",
			"Patroni's configuration is not copied; it also sets "+strings.Join(lost, ", "),
			"add those that you need to the value parameters; pghactl convert does so for the manifest")
	}
	return nil
}

// checkInherited checks a line that will be in effect on the copy.
func (e *sourceExam) checkInherited(ctx context.Context, l fileSetting, altered bool) {
	where, remedy := l.Name+" in "+filepath.Base(l.File), "remove the line on the source"
	if altered {
		remedy = "on the source, run: ALTER SYSTEM RESET " + l.Name
	}
	remedy += "; if the source needs the setting, make it through Patroni"
	relativeLog := l.Name == "log_directory" && filepath.IsLocal(l.Value)
	switch {
	case strings.HasSuffix(l.Name, "_preload_libraries"):
		if _, missing := e.local.splitLibraries(l.Value); len(missing) > 0 {
			e.add(problem.Critical, "library", where+" names libraries that this image lacks: "+summarize(missing),
				"add them to the image, or "+remedy)
		}
	case localSetting.MatchString(l.Name) && l.Value != "" && !relativeLog:
		e.add(problem.Critical, "setting", where+" is specific to the source, but would apply to the new members",
			remedy)
	case strings.Contains(l.Name, "."): // an extension's parameter has no effect without its library
	default:
		if err := e.local.accepts(ctx, l.Name, l.Value); err != nil {
			e.add(problem.Critical, "setting", fmt.Sprintf("this image rejects %s: %v", where, err), remedy)
		}
	}
}

// checkReplacedLibraries reports the libraries that Patroni's configuration preloads.
func (e *sourceExam) checkReplacedLibraries(l fileSetting) {
	present, missing := e.local.splitLibraries(l.Value)
	if len(missing) > 0 {
		e.add(problem.Warning, "library",
			"the new members start without these libraries of "+l.Name+", which this image lacks: "+
				strings.Join(missing, ", "),
			"if you use them, add them to the image and to the value parameters")
	}
	if len(present) > 0 {
		e.add(problem.Warning, "parameters", "the source preloads libraries that this image has",
			fmt.Sprintf("keep them with parameters: {%s: %q}", l.Name, strings.Join(present, ",")))
	}
}

// checkParameters reports the limits that would be lower after the promotion, and the libraries of roles and databases.
func (e *sourceExam) checkParameters(ctx context.Context) error {
	var higher []string
	for _, s := range pgoptions.SharedSettings() {
		var value string
		if err := e.source.QueryRow(ctx, "SELECT coalesce(current_setting($1, true), '')",
			s.Name).Scan(&value); err != nil {
			return err
		}
		standard := s.DefaultFor(e.local.version / 10000)
		have, _ := strconv.Atoi(value) // zero for a word
		limit, _ := strconv.Atoi(standard)
		if have > limit || value == "logical" || value == "on" && standard == "off" {
			higher = append(higher, s.Name+": "+value)
		}
	}
	if len(higher) > 0 {
		e.add(problem.Warning, "parameters",
			"the source has higher settings than pgha's defaults, which apply after the promotion",
			"keep them with parameters: {"+strings.Join(higher, ", ")+"}")
	}
	var libraries string
	err := e.source.QueryRow(ctx, `SELECT coalesce(string_agg(DISTINCT split_part(c, '=', 2), ','), '')
		FROM pg_db_role_setting, unnest(setconfig) c WHERE c LIKE 'session\_preload\_libraries=%'`).Scan(&libraries)
	if _, missing := e.local.splitLibraries(libraries); len(missing) > 0 {
		e.add(problem.Critical, "library",
			"a role or database preloads libraries that this image lacks: "+summarize(missing),
			"add them to the image, or run ALTER ROLE or ALTER DATABASE … RESET session_preload_libraries on the source")
	}
	return err
}
