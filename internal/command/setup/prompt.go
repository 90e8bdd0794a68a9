package setup

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/textfile"
	"github.com/pgha/pgha/internal/hostfile"
)

// complete reads the options that the command line left open: the token after "--token -" and, on a terminal, the
// hosts and the token of a joining host. It repeats a prompt until the answer is valid.
func complete(ctx context.Context, o *Options, m machine, console Console) error {
	in := console.In
	if !console.Interactive {
		in = textfile.NewReader(in)
	}
	lines := bufio.NewScanner(in)
	prompt := func(label string, accept func(answer string) error) error {
		for {
			if console.Interactive {
				fmt.Fprint(console.Err, label+": ")
			}
			if !lines.Scan() {
				return fmt.Errorf("could not read %q from standard input: unexpected end of input", label)
			}
			err := accept(strings.TrimSpace(lines.Text()))
			if err == nil || !console.Interactive {
				return err
			}
			fmt.Fprintln(console.Err, errhint.Text(err))
		}
	}
	if o.Join && o.Token == "" && console.Interactive {
		o.Token = "-"
	}
	if console.Interactive && len(o.Hosts) == 0 && o.Token == "" {
		err := prompt("Addresses of all hosts, separated by commas", func(answer string) error {
			o.Hosts = splitHosts(answer)
			_, _, err := m.locate(ctx, *o)
			return err
		})
		if err != nil {
			return err
		}
	}
	if console.Interactive && o.Token == "" {
		if address, _, err := m.locate(ctx, *o); err == nil && address != o.Hosts[0] {
			o.Token = "-"
		}
	}
	if o.Token != "-" {
		o.Token = strings.TrimSpace(string(textfile.Decode([]byte(o.Token)))) // as in --token "$(cat FILE)"
		return nil
	}
	return prompt("Token printed by the first host", func(answer string) error {
		o.Token = answer
		_, _, err := hostfile.ParseToken(answer)
		return err
	})
}

func splitHosts(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' || r == ' ' })
}

// confirm returns nil if the operator accepts the plan that was printed, or has used --force.
func (o Options) confirm(console Console) error {
	switch {
	case o.Force:
	case !console.Interactive:
		return errhint.Flag("force", "", "required without a terminal; nothing was changed", "read the plan, and add --force")
	case !console.agrees():
		return errors.New("canceled; nothing was changed")
	}
	return nil
}
