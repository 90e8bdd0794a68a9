package config

import "github.com/pgha/pgha/internal/base/pgoptions"

// BaseBackupMethod is the name of the built-in replica method, pg_basebackup.
const BaseBackupMethod = "basebackup"

// CommandOptions holds options of initdb, pg_basebackup or pg_rewind, written as a list of names and {name: value}, or
// as a mapping.
type CommandOptions []pgoptions.Option

// ForVersion records as mistakes the options that the installed PostgreSQL version does not support. A clone omits
// them, and a bootstrap is refused.
func (c *Config) ForVersion(major int) {
	v := &validator{c: c}
	check := func(path string, list CommandOptions, program pgoptions.Program) {
		_, _, refused := list.filter(path, program, major)
		for _, p := range refused {
			p.Origin = v.origin(path)
			v.mistake(p)
		}
	}
	check("postgresql.basebackup", c.PostgreSQL.BaseBackup, pgoptions.BaseBackup())
	check("postgresql.rewind", c.PostgreSQL.Rewind, pgoptions.Rewind())
	if c.Bootstrap != nil {
		check("bootstrap.initdb", c.Bootstrap.InitDB, pgoptions.InitDB())
	}
}

// filter returns the options that are passed to a program, and the reasons for dropping or refusing the others. major
// is the program's version, or zero if it is unknown.
func (o CommandOptions) filter(
	path string, program pgoptions.Program, major int,
) (pass CommandOptions, dropped, refused Problems) {
	out := program.Filter(o, major)
	if o != nil {
		pass = CommandOptions{} // an empty list in the file overrides the one in /config
	}
	pass = append(pass, out.Pass...)
	problems := func(list []pgoptions.Remark) (out Problems) {
		for _, r := range list {
			p := Problem{Path: join(path, r.Name), Want: r.Why}
			if r.Value != "" {
				p.Value = quoteValue(r.Value)
			}
			out = append(out, p)
		}
		return out
	}
	return pass, problems(out.Dropped), problems(out.Refused)
}
