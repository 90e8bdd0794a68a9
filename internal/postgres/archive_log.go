package postgres

import (
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/pgha/pgha/internal/base/redact"
)

// maxToolOutput limits the output of archive_command in a problem, in bytes.
const maxToolOutput = 500

var (
	// serverLine matches a line that PostgreSQL logged: a severity followed by two spaces, or a continuation line.
	serverLine = regexp.MustCompile(`^\t|\b\p{Lu}+\d?:  \S`)
	// archiveStatus matches PostgreSQL's message about the exit status of a failed archive_command.
	archiveStatus = regexp.MustCompile(
		`archive command (failed with exit code \d+|was terminated by signal \d+|exited with unrecognized status \d+)`)
	// toolPrefix matches the time stamps and process numbers of pgBackRest and WAL-G, which differ for each attempt.
	toolPrefix = regexp.MustCompile(`\d{4}[-/]\d\d[-/]\d\d[ T]\d\d:\d\d:\d\d[.\d]*Z?( P\d+)? *`)
	// toolNoise matches the lines of a tool's output that do not describe the failure.
	toolNoise = regexp.MustCompile(`^(INFO|HINT|DETAIL|DEBUG):`)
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

// SummarizeOutput shortens the error output of a backup tool for the agent's public status, and redacts it.
func SummarizeOutput(text string) string {
	text = redact.Text(strings.TrimSpace(text))
	if len(text) > maxToolOutput { // tools put the operation first and the cause last
		text = strings.ToValidUTF8(text[:maxToolOutput/2]+" … "+text[len(text)-maxToolOutput/2:], "")
	}
	return text
}

// archiveFailure describes the last failed archive_command in a server log, for readers without a login. It includes
// the output of a command that pgha has generated. A user's command may print any secret, so only a standard error
// message is taken from its output.
func archiveFailure(log string, generated bool) string {
	var parts []string
	if all := archiveStatus.FindAllStringSubmatch(log, -1); len(all) > 0 {
		parts = append(parts, "it "+all[len(all)-1][1])
	}
	output := archiveOutput(log)
	if !generated {
		output = systemError(output)
	}
	if output != "" {
		parts = append(parts, output)
	}
	return strings.Join(parts, ": ")
}

// otherFailedLast reports whether a server log names another archive_command as the last that failed, as it does after
// a user has replaced a failing command. It compares the first two words, which pgha's commands do not share with any
// other: the shell and the path of the gate.
func otherFailedLast(log, command string) bool {
	const label = "The failed archive command was: "
	i, words := strings.LastIndex(log, label), strings.SplitN(command, " ", 3)
	return i >= 0 && !strings.HasPrefix(log[i+len(label):], strings.Join(words[:min(2, len(words))], " "))
}

// systemError returns the longest message of the operating system that text contains, or "".
func systemError(text string) (longest string) {
	text = strings.ToLower(text)
	for errno := syscall.EPERM; errno <= syscall.EDQUOT; errno++ {
		if message := errno.Error(); len(message) > len(longest) && strings.Contains(text, message) {
			longest = message
		}
	}
	return longest
}
