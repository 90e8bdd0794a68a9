package hba

import (
	"slices"
	"strings"
)

// logPrefix begins each message with the type of the process and the SQLSTATE.
const logPrefix = "%b|%e|"

// The SQLSTATEs that startLog distinguishes.
const (
	stateSuccess     = "00000"
	stateMissingFile = "58P01"
)

// startLog collects what a postmaster logs until it has loaded pg_hba.conf and pg_ident.conf.
type startLog struct {
	errors []message
	loaded bool   // the startup process was launched
	fatal  string // the error that has ended the postmaster before that
}

type message struct{ state, text string }

func (l *startLog) add(line string) {
	fields := strings.SplitN(line, "|", 3)
	if len(fields) < 3 || l.loaded || l.fatal != "" {
		return
	}
	process, state := fields[0], fields[1]
	level, text, _ := strings.Cut(fields[2], ":  ")
	last := len(l.errors) - 1
	switch {
	case process == "startup":
		l.loaded = true
	case process != "postmaster":
	case level == "FATAL":
		l.fatal = text
	case level != "LOG":
	case state == stateSuccess && last >= 0 && l.errors[last].state == stateMissingFile:
		l.errors = l.errors[:last] // include_if_exists logs the error, and then that it skips the file
	case strings.Contains(text, "record cannot match"): // only a warning, because this server has no TLS
	case aboutFiles(state):
		l.errors = append(l.errors, message{state, text})
	}
}

// aboutFiles reports whether the class of a SQLSTATE is one that an invalid line or an unreadable file produces.
func aboutFiles(state string) bool {
	return slices.ContainsFunc([]string{"F0", "22", "42", "54", "58"}, func(class string) bool {
		return strings.HasPrefix(state, class)
	})
}
