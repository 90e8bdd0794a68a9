package agentcmd

import (
	"bytes"
	"os"
	"regexp"
	"strings"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/textfile"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// localEnvVariable names the operator's EnvironmentFile= of the unit.
const localEnvVariable = "PGHA_LOCAL_ENV_FILE"

// completeEnvironment sets the variables of that file that systemd has skipped: those after "export", the one after a
// byte order mark, and all in a file in UTF-16.
func completeEnvironment() error {
	raw, _ := fsutil.ReadSmall(os.Getenv(localEnvVariable), fsutil.SmallFileMax) // it is optional, and may be root's
	for name, value := range skippedVariables(raw) {
		if err := os.Setenv(name, value); err != nil {
			return err
		}
	}
	return nil
}

var assignmentLine = regexp.MustCompile(`(?m)^[ \t]*(export[ \t]+)?(\w+)[ \t]*=[ \t]*("(?:[^"\\]|\\.)*"|'[^']*'|.*)`)

func skippedVariables(raw []byte) map[string]string {
	skipped, asWritten := map[string]string{}, append([]byte("\n"), raw...)
	for _, m := range assignmentLine.FindAllStringSubmatch(string(textfile.Decode(raw)), -1) {
		name, value := m[2], strings.TrimSpace(m[3])
		start, _, _ := strings.Cut(m[0], "=")
		if m[1] == "" && bytes.Contains(asWritten, []byte("\n"+start+"=")) {
			delete(skipped, name) // systemd has read it, and the last assignment applies
			continue
		}
		if words, err := proc.SplitCommand(value); err == nil && len(words) == 1 {
			value = words[0]
		}
		skipped[name] = value
	}
	return skipped
}
