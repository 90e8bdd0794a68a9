package setup

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
)

// complete reads the options that the command line left open: the token after "--token -" and, on a terminal, the
// hosts and the token of a joining host. It repeats a prompt until the answer is valid.
func complete(ctx context.Context, o *Options, m machine, console Console) error {
	lines := bufio.NewScanner(console.In)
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
			_, _, err := locate(ctx, *o, m)
			return err
		})
		if err != nil {
			return err
		}
	}
	if console.Interactive && o.Token == "" {
		if address, _, err := locate(ctx, *o, m); err == nil && address != o.Hosts[0] {
			o.Token = "-"
		}
	}
	if o.Token != "-" {
		return nil
	}
	return prompt("Token printed by the first host", func(answer string) error {
		o.Token = answer
		_, _, err := tokenFlag(answer)
		return err
	})
}

// confirm returns nil if the operator accepts the plan that was printed, or has used --force.
func (o Options) confirm(console Console) error {
	switch {
	case o.Force:
	case !console.Interactive:
		return flagError("force", "", "required without a terminal; nothing was changed", "read the plan, and add --force")
	case !console.agrees():
		return errors.New("canceled; nothing was changed")
	}
	return nil
}

func (c Console) agrees() bool {
	fmt.Fprint(c.Err, "Continue? [y/N] ")
	answer, _ := bufio.NewReader(c.In).ReadString('\n') // an incomplete line is judged like any other
	answer = strings.ToLower(strings.TrimSpace(answer))
	return answer == "y" || answer == "yes"
}
