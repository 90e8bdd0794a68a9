package containercmd

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// withoutPatroni removes the command that Patroni's images use.
func withoutPatroni(args []string) []string {
	if len(args) > 0 && filepath.Base(args[0]) == "patroni" && !isDirectory(args[0]) {
		return args[1:]
	}
	return args
}

// startsPostgres reports whether args is the official image's command, such as postgres -c max_connections=200.
func startsPostgres(args []string) bool {
	hasSetting := slices.ContainsFunc(args, func(arg string) bool { return strings.Contains(arg, "=") })
	if args[0] == "postgres" {
		return len(args) == 1 || hasSetting
	}
	return strings.HasPrefix(args[0], "-c") && hasSetting
}

var postgresSetting = regexp.MustCompile(`(?s)^([a-z][^=]*)=(.*)$`)

// declaredSettings returns the settings of the official image's command as a value of PGHA_DECLARED, or "".
func declaredSettings(args []string) (string, error) {
	parameters := map[string]string{}
	for _, arg := range args {
		arg = strings.TrimPrefix(strings.TrimPrefix(arg, "-c"), "--")
		if arg == "" || arg == "postgres" {
			continue
		}
		match := postgresSetting.FindStringSubmatch(arg)
		if match == nil {
			return "", fmt.Errorf("unsupported PostgreSQL option %s: pass it as a setting, -c name=value", arg)
		}
		parameters[match[1]] = match[2]
	}
	if len(parameters) == 0 {
		return "", nil
	}
	text, err := json.Marshal(map[string]any{"postgresql": map[string]any{"parameters": parameters}})
	return string(text), err
}

// otherProgram returns the command line if args selects a program that needs no preparation, as in docker run pgha
// bash. It returns nil for the agent and for etcd.
func otherProgram(args []string) []string {
	first := args[0]
	isFile := slices.Contains([]string{".yml", ".yaml"}, filepath.Ext(first))
	switch {
	case first == "fencer", first == "addresses":
		return append([]string{agentProgram}, args...)
	case first == "etcd", isFile, strings.HasPrefix(first, "-"):
		return nil
	}
	if _, err := exec.LookPath(first); err != nil { // a directory of configuration files
		return nil
	}
	return args
}

// configArgument returns the last of the agent's arguments that is no flag, or "".
func configArgument(args []string) (path string) {
	for _, arg := range args {
		if !strings.HasPrefix(arg, "-") {
			path = arg
		}
	}
	return path
}

func isDirectory(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}
