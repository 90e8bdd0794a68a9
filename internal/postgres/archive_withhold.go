package postgres

import (
	"errors"
	"io/fs"
	"os"
	"strings"

	"github.com/pgha/pgha/internal/postgres/conf"
)

// withheldPrefix comments out an archive_command in postgresql.auto.conf, which would override the generated file.
const withheldPrefix = "# withheld by pgha: "

// withholdArchive empties archive_command if ConfigSpec.MayArchive rejects it. PostgreSQL then keeps the WAL, and the
// agent's own calls of the command stop too, because they read it from the server's configuration.
func (w *configWriter) withholdArchive() error {
	if w.spec.MayArchive == nil {
		return nil
	}
	path := w.config.Data.Path(autoConf)
	old, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	auto := strings.ReplaceAll(string(old), withheldPrefix, "")
	if !w.spec.MayArchive(w.archiveCommand(auto)) {
		w.settings["archive_command"] = ""
		// The other cluster's timelines have the same numbers as this one's, so a standby must not replay them.
		if w.settings["restore_command"] != "" && w.spec.Target == nil {
			w.settings["restore_command"] = ""
		}
		lines := strings.Split(auto, "\n")
		for i, line := range lines {
			if strings.EqualFold(conf.ParseLine(line).Name, "archive_command") {
				lines[i] = withheldPrefix + line
			}
		}
		auto = strings.Join(lines, "\n")
	}
	if auto == string(old) {
		return nil
	}
	return w.put(path, auto, w.config.Data.FileMode())
}

// archiveCommand returns the command that the server would run if it were not withheld, or "" if archiving is off. auto
// is the content of postgresql.auto.conf.
func (w *configWriter) archiveCommand(auto string) string {
	values := w.includedSettings()
	for _, name := range []string{"archive_mode", "archive_command"} {
		if value, ok := w.settings[name]; ok {
			values[name] = value
		}
	}
	values.AddText(w.config.opt.DataDir, auto)
	if mode := values["archive_mode"]; mode == "" || conf.SameValue(mode, "off", "bool", "") {
		return ""
	}
	return values["archive_command"]
}
