package postgres

import (
	"context"
	"fmt"
	"strings"
)

// Origin is the place from which a server takes the value of a parameter.
type Origin uint8

// The origins.
const (
	FromDefault     Origin = iota // PostgreSQL's own default
	FromUserFile                  // a configuration file that pgha does not generate
	FromTuning                    // ConfigSpec.Tune
	FromAgent                     // any other line of the generated file
	FromAlterSystem               // postgresql.auto.conf
)

// Parameter is the server-wide value of a parameter, as it is configured. It may need a restart.
type Parameter struct {
	// Value can contain secrets. It is empty if the origin is FromDefault and pgha's session overrides the default.
	Value  string
	Unit   string // of a Value without one, as in pg_settings
	Origin Origin
}

// Parameters returns the parameters of the running server by their names in lower case.
func (s *Server) Parameters(ctx context.Context) (map[string]Parameter, error) {
	conn, err := s.Connect(ctx, "")
	if err != nil {
		return nil, err
	}
	defer closeConn(conn)
	var result settingsResult
	if err := conn.QueryRow(ctx, settingsQuery).Scan(&result); err != nil {
		return nil, fmt.Errorf("could not read the parameters: %w", err)
	}
	s.Config.mu.Lock()
	result.tuned = s.Config.tuned
	s.Config.mu.Unlock()
	return result.parameters(func(file string) bool { return sameFile(file, s.mainFile()) }), nil
}

func (a settingsResult) parameters(isGenerated func(file string) bool) map[string]Parameter {
	all := map[string]Parameter{}
	for name, setting := range a.Settings {
		p := Parameter{Unit: setting.Unit}
		if setting.Source == "default" {
			p.Value = setting.Value
		}
		all[name] = p
	}
	for _, l := range a.Lines { // the last line for a name takes precedence
		p := Parameter{Value: l.Value, Unit: all[l.Name].Unit, Origin: FromUserFile}
		switch _, tuned := a.tuned[l.Name]; {
		case strings.HasSuffix(l.File, "/"+autoConf):
			p.Origin = FromAlterSystem
		case !isGenerated(l.File):
		case tuned:
			p.Origin = FromTuning
		default:
			p.Origin = FromAgent
		}
		all[l.Name] = p
	}
	return all
}
