package postgres

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"strings"

	"github.com/pgha/pgha/internal/postgres/conf"
)

// CheckParameters has the server binary parse each parameter, without affecting a running server. It returns
// PostgreSQL's message for each one that it rejects, and an error if the check itself fails. Include directives
// are not checked.
func (cf *ConfigFiles) CheckParameters(ctx context.Context, parameters map[string]string) (map[string]string, error) {
	path := cf.Data.StatePath("check-" + rand.Text() + ".conf")
	defer func() { _ = os.Remove(path) }()
	rejected := map[string]string{}
	// One run per parameter, because PostgreSQL does not look at any value once it has found an unknown name.
	for name, value := range parameters {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		// A directive would be resolved relative to the temporary file, and the errors would quote any file it names.
		if conf.IsInclude(name) {
			continue
		}
		text, err := conf.RenderFile(nil, []conf.Setting{{Name: name, Value: value}})
		if err != nil {
			rejected[name] = err.Error()
			continue
		}
		if err := cf.Data.WriteFile(path, []byte(text), 0o600); err != nil {
			return nil, fmt.Errorf("could not check parameter %s: %w", name, err)
		}
		out, err := cf.checkConfig(path)
		switch {
		case strings.Contains(out, "contains errors"):
			rejected[name] = parameterError(out)
		case err != nil:
			return nil, fmt.Errorf("could not check parameter %s: %w", name, err)
		}
	}
	return rejected, nil
}

// parameterError extracts the message about a parameter, with its detail and hint, from the output of checkConfig.
func parameterError(output string) string {
	var parts []string
	for line := range strings.Lines(output) {
		for _, level := range []string{"LOG:  ", "DETAIL:  ", "HINT:  "} {
			if _, text, ok := strings.Cut(line, level); ok {
				text, _, _ = strings.Cut(text, ` in file "`) // omit the name of the temporary file
				parts = append(parts, strings.TrimSuffix(strings.TrimSpace(text), "."))
			}
		}
	}
	return strings.Join(parts, "; ")
}
