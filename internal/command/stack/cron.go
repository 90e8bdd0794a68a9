package stack

import (
	"regexp"
	"strings"
)

// Job is a line of a crontab that takes a backup with pgBackRest.
type Job struct {
	Line     string // without the space around it
	Schedule string // in cron's syntax
	Repo     string // such as repo1
	Type     string // the key in pgha's schedules
}

var (
	cronLine     = regexp.MustCompile(`^(@(?:yearly|monthly|weekly|daily|hourly)|[\d*]\S*(?:\s+\S+){4})\s.*\bpgbackrest\s+([^;&|>#]*)`)
	optionInLine = regexp.MustCompile(`--([a-z-]+)[= ]['"]?([^\s'"]+)`)
	backupWord   = regexp.MustCompile(`(^|\s)backup($|[\s'"])`)
	backupTypes  = map[string]string{"full": "full", "diff": "differential", "incr": "incremental", "": "incremental"}
)

func commandOptions(arguments string) map[string]string {
	options := map[string]string{}
	for _, match := range optionInLine.FindAllStringSubmatch(arguments, -1) {
		options[match[1]] = match[2]
	}
	return options
}

// BackupJobs returns the lines of a crontab that back up a stanza with pgBackRest itself, and not through a script. It
// omits a line with an option that a schedule cannot express.
func BackupJobs(crontab, stanza string) (jobs []Job) {
	for line := range strings.Lines(crontab) {
		line = strings.TrimSpace(line)
		match := cronLine.FindStringSubmatch(line)
		if match == nil || !backupWord.MatchString(match[2]) {
			continue
		}
		options := commandOptions(match[2])
		job := Job{Line: line, Schedule: sundayAsZero(match[1]), Repo: "repo1", Type: backupTypes[options["type"]]}
		if number := options["repo"]; number != "" {
			job.Repo = "repo" + number
		}
		if options["stanza"] == stanza && job.Type != "" && !strings.Contains(match[2], "retention") {
			jobs = append(jobs, job)
		}
	}
	return jobs
}

// sundayAsZero normalizes a schedule. cron accepts both 0 and 7 for Sunday.
func sundayAsZero(schedule string) string {
	fields := strings.Fields(schedule)
	if last := len(fields) - 1; fields[last] == "7" {
		fields[last] = "0"
	}
	return strings.Join(fields, " ")
}
