package config

import "strings"

// UIMode is the value of pgha.ui.
type UIMode string

// The modes of the web UI.
const (
	UIOff  UIMode = "off"
	UIRead UIMode = "read"
	UIFull UIMode = "full" // also read-only without restapi.authentication
)

// normalized accepts the other spellings of off, which tools that read YAML 1.1 turn into a boolean.
func (m UIMode) normalized() UIMode {
	mode := UIMode(strings.ToLower(string(m)))
	if mode == "false" || mode == "no" {
		return UIOff
	}
	return mode
}
