package ui

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/pgha/pgha/internal/base/problem"
)

// tone selects a color and an icon. It is the name of a CSS class and of an SVG symbol.
type tone string

const (
	toneOK       tone = "ok"
	toneInfo     tone = "info"
	toneWarning  tone = "warning"
	toneCritical tone = "critical"
	toneIdle     tone = "idle"
)

func toneOf(s problem.Severity) tone {
	return [...]tone{toneCritical, toneWarning, toneInfo}[s.Rank()]
}

func formatBytes(n uint64) string { return humanize.IBytes(n) }

func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") }

// formatDuration returns a measured duration, such as "840 ms" or "9.6 s".
func formatDuration(d time.Duration) string {
	switch {
	case d < time.Second:
		return fmt.Sprintf("%d ms", d.Milliseconds())
	case d < time.Minute:
		return fmt.Sprintf("%.1f s", d.Seconds())
	}
	return formatAge(d)
}

// formatAge returns a duration in one unit, such as "12 s" or "3 days".
func formatAge(d time.Duration) string {
	switch {
	case d < 2*time.Minute:
		return fmt.Sprintf("%d s", max(0, d/time.Second))
	case d < 2*time.Hour:
		return fmt.Sprintf("%d min", d/time.Minute)
	case d < 48*time.Hour:
		return fmt.Sprintf("%d h", d/time.Hour)
	}
	return fmt.Sprintf("%d days", d/(24*time.Hour))
}

func ago(t, now time.Time) string { return formatAge(now.Sub(t)) + " ago" }

// sentence capitalizes a message. It must not be used for a text that may begin with the name of a member or setting.
func sentence(text string) string {
	if text == "" || text[0] < 'a' || text[0] > 'z' || strings.HasPrefix(text, "pg") ||
		strings.HasPrefix(text, "etcd") {
		return text
	}
	return strings.ToUpper(text[:1]) + text[1:]
}

// shorten limits a label in a diagram, where text does not wrap, to n characters. It keeps the end, because the names
// of members often differ only there.
func shorten(text string, n int) string {
	r := []rune(text)
	if len(r) <= n {
		return text
	}
	return string(r[:n/2]) + "…" + string(r[len(r)-(n-n/2-1):])
}

// span is a part of a paragraph.
type span struct {
	Text string
	Code bool
}

// spans splits the Markdown of a rule or problem into text and code. Links become their text, because the
// documentation is not embedded.
func spans(markdown string) []span {
	var out []span
	plain := regexp.MustCompile(`\[([^\]]+)\]\([^)]+\)`).ReplaceAllString(markdown, "$1")
	for i, text := range strings.Split(plain, "`") {
		out = append(out, span{text, i%2 == 1})
	}
	return out
}

// markCommands puts the commands in a remedy in backquotes. A command ends at punctuation or a conjunction.
func markCommands(remedy string) string {
	command := regexp.MustCompile(`(?:pghactl|systemctl|journalctl|kubectl|pgha-agent (?:init|recover))[^,;()]*?` +
		`(?:$|[,;()]|\. | (?:to|if|and|or|on|for|then|explains|shows|has) )`)
	end := regexp.MustCompile(`(?:[,;()]|\. | \w+ )?$`)
	return command.ReplaceAllStringFunc(remedy, func(match string) string {
		i := end.FindStringIndex(match)[0]
		return "`" + match[:i] + "`" + match[i:]
	})
}

// commandLine returns a pghactl command, with its arguments quoted for a shell.
func commandLine(args ...string) string {
	plain := regexp.MustCompile(`^[\w@%+=:,./-]+$`)
	line := []string{"pghactl"}
	for _, arg := range args {
		if !plain.MatchString(arg) {
			arg = "'" + strings.ReplaceAll(arg, "'", `'\''`) + "'"
		}
		line = append(line, arg)
	}
	return strings.Join(line, " ")
}

// formatValue returns the value of a setting as it is typed into a form.
func formatValue(value any) string {
	if text, ok := value.(string); ok {
		return text
	}
	text, _ := json.Marshal(value) // the value was decoded from JSON
	return string(text)
}
