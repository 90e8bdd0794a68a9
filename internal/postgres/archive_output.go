package postgres

import (
	"regexp"
	"slices"
	"strings"
	"time"
)

// archiveStalled is how long the archiver may make no progress with a waiting file before it is reported as hanging.
const archiveStalled = 15 * time.Second

// maxToolOutput limits the output of archive_command in a problem, in bytes.
const maxToolOutput = 500

var (
	// serverLine matches a line that PostgreSQL logged: a severity followed by two spaces, or a continuation line.
	serverLine = regexp.MustCompile(`^\t|\b\p{Lu}+\d?:  \S`)
	// toolPrefix matches the time stamps and process numbers of pgBackRest and WAL-G, which differ for each attempt.
	toolPrefix = regexp.MustCompile(`\d{4}[-/]\d\d[-/]\d\d[ T]\d\d:\d\d:\d\d[.\d]*Z?( P\d+)? *`)
	// toolNoise matches the lines of a tool's output that do not describe the failure.
	toolNoise = regexp.MustCompile(`^(INFO|HINT|DETAIL|DEBUG):`)
	// secretText matches passwords in URLs and the values of options and headers that may hold credentials.
	secretText = regexp.MustCompile(
		`(?i)(://[^/\s:@]+:)[^@\s]+|((?:pass\w*|secret|token|key|sig\w*|credential|authorization)[\w-]*(?:=|: ))\S+`)
	// droppedLine matches pgBackRest's warning at archive-push-queue-max.
	droppedLine = regexp.MustCompile(`(?m)^(?:[\d-]+ [\d:.]+ )?(?:P\d+ +)?WARN: dropped WAL file '([0-9A-F]{24})'`)
	// cloneLabel matches the label of a base backup that pgha takes to clone a member.
	cloneLabel = regexp.MustCompile(`(?m)^LABEL: .*pgha \S+ \d+$`)
)

// archiveOutput returns what the last failed archive_command printed, as one line. The command inherits the server's
// standard error, so its output consists of the lines before PostgreSQL's message that lack a severity. If that message
// is translated or in a CSV or JSON log, the last such lines are used.
func archiveOutput(log string) string {
	lines := strings.Split(log, "\n")
	isFailure := func(line string) bool {
		return strings.Contains(line, "archive command ") && serverLine.MatchString(line)
	}
	for i, line := range slices.Backward(lines) {
		if isFailure(line) && !strings.Contains(line, "The failed") {
			lines = lines[:i]
			break
		}
	}
	var output []string
	for _, line := range slices.Backward(lines) {
		fromServer := serverLine.MatchString(line)
		if isFailure(line) || fromServer && len(output) > 0 {
			break
		}
		line = strings.Join(strings.Fields(toolPrefix.ReplaceAllString(line, "")), " ")
		structured := strings.HasPrefix(line, `{"timestamp"`) || strings.Count(line, ",") > 20
		fromTool := !fromServer && !structured
		if fromTool && line != "" && !toolNoise.MatchString(line) {
			output = append(slices.DeleteFunc(output, func(later string) bool { return later == line }), line)
		}
	}
	slices.Reverse(output)
	return SummarizeOutput(strings.Join(output, " "))
}

// SummarizeOutput shortens the error output of an archive or restore command for the agent's public status, and masks
// the secrets that it recognizes.
func SummarizeOutput(text string) string {
	text = secretText.ReplaceAllString(strings.TrimSpace(text), "$1$2***")
	if len(text) > maxToolOutput { // tools put the operation first and the cause last
		text = strings.ToValidUTF8(text[:maxToolOutput/2]+" … "+text[len(text)-maxToolOutput/2:], "")
	}
	return text
}

// archiveFailure returns the exit status and the output of the last failed archive_command in a server log.
func archiveFailure(log string) string {
	return strings.Join(slices.DeleteFunc([]string{lastArchiveFailure(log), archiveOutput(log)},
		func(part string) bool { return part == "" }), ": ")
}
