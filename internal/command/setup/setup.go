// Package setup implements "pgha-agent init", "recover" and "rotate-token", which configure and start one member, with
// its proxy, pooler and backups.
//
// One document, the type host, describes what init has set up. Each command changes that value, renders all files from
// it (files.go), and applies the differences. Only rebuild.go and convert.go read inputs from generated files.
//
// The first host generates a token, which carries the secret and the cluster-wide choices to the others. All checks run
// before the first change, and a second run completes an interrupted one. Setup never changes another host's files,
// never discards an edit without a confirmation, and never deletes data.
package setup

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/textfile"
)

// DefaultConfig is the configuration file that the systemd units read.
const DefaultConfig = "/etc/pgha/pgha.yml"

// Options holds the flags of "pgha-agent init". Zero values come from the token, are detected, or have a default.
type Options struct {
	Choices
	Adopt              bool // take over the server that runs on this host
	ReplaceCertificate bool // of the adopted server
	Force              bool // do not ask for confirmation, and replace generated files that were edited

	// Witness makes the last of Hosts a witness or, with Join, this host.
	Witness bool

	Replace []string // lost members that a joining host removes without a question

	Token   string // empty on the first host; "-" reads it from standard input
	Join    bool   // the cluster is already running
	Address string // at which the others reach this host
	Name    string
	Site    string
	BinDir  string
	DataDir string
	Config  string // path of the configuration file
	Format  string // "text" or "json"
	NoStart bool   // do not enable or start the units
	DryRun  bool   // print the configuration and change nothing

	Restore        bool   // recreate a lost cluster from Backup
	ToTime         string // recovery target of Restore; empty for the end of the archive
	Timeline       uint32 // whose history Restore follows; zero for the cluster's
	EncryptBackups bool
}

// validate refuses flags that are invalid on any host, and makes Config absolute.
func (o *Options) validate() (err error) {
	switch {
	case o.Format != "text" && o.Format != "json":
		return flagError("output", o.Format, "unknown format", "use text or json; --config sets the path of the file")
	case len(o.Replace) > 0 && !o.Join:
		return flagError("replace", o.Replace[0], "requires --join", joinHint)
	case o.Adopt && o.Join:
		return flagError("adopt", "", "applies only to the first hosts of a cluster, not with --join",
			"stop and disable this server, and omit --adopt to clone the primary")
	}
	if o.Config, err = filepath.Abs(o.Config); err != nil {
		return flagError("config", "", err.Error(), "use an absolute path")
	}
	if err := o.validateClients(); err != nil {
		return err
	}
	return o.checkRestoreFlags()
}

// changesClients reports whether a flag requests a pooler or an address for clients.
func (o Options) changesClients() bool { return o.Pooler || o.VIP != "" || o.DNSName != "" }

// configures reports whether a flag requests more than the repair of a host that is already set up.
func (o Options) configures() bool {
	return len(o.Hosts) > 0 || o.Token != "" || o.Join || o.changesClients()
}

// Run validates the options, prompts for missing ones on a terminal, sets up what this host lacks and prints the token
// and the connection strings. Without flags, it only repairs the generated files of a configured host, and prints.
func Run(ctx context.Context, o Options, console Console) error {
	if err := o.validate(); err != nil {
		return err
	}
	if !o.DryRun {
		if err := checkAgentRestarted(ctx, o.Config); err != nil {
			return err
		}
		if err := convertHost(o.Config, console.Err); err != nil {
			return err
		}
	}
	if err := rebuildIfLost(ctx, &o, console); err != nil {
		return err
	}
	p, err := prepare(ctx, o, console)
	if err != nil {
		return err
	}
	if o.DryRun {
		text, err := p.render("pgha.yml")
		fmt.Fprint(console.Out, text)
		return err
	}
	var changes []change
	switch {
	case p.adopting:
		changes, err = p.adopt(ctx, console)
	case p.old == nil || o.configures() || p.moves():
		changes, err = p.configure(ctx, console)
	default: // the token is printed even if the repair fails, because it may be needed in an incident
		changes, err = p.repair(ctx, console)
		return errors.Join(p.print(ctx, console.Out, changes), err)
	}
	if err != nil {
		return err
	}
	return p.print(ctx, console.Out, changes)
}

// prepare returns the plan for the flags. It changes nothing.
func prepare(ctx context.Context, o Options, console Console) (p *plan, _ error) {
	m, err := inspectMachine()
	if err != nil {
		return nil, err
	}
	old, err := loadHost(o.Config)
	if err != nil {
		return nil, err
	}
	var found *adoption
	if old == nil && o.Adopt || old != nil && old.Adoption != nil && (o.Adopt || o.configures()) {
		if found, err = findAdoption(ctx, &o, old); err != nil {
			return nil, err
		}
	}
	if old == nil || o.Token == "-" {
		if err := complete(ctx, &o, m, console); err != nil {
			return nil, err
		}
	}
	if old == nil {
		p, err = newPlan(ctx, o, m)
	} else {
		p, err = changedPlan(ctx, o, m, old)
	}
	if err == nil && found != nil {
		err = p.takeServer(found)
	}
	if err != nil {
		return nil, err
	}
	return p, p.finish()
}

// Console is the standard input and output of the command.
type Console struct {
	In          io.Reader
	Out         io.Writer // the result
	Err         io.Writer // prompts and progress
	Interactive bool      // In is a terminal

	interrupts chan os.Signal // a signal on it ends the process
}

// ProcessConsole returns the Console for the standard input of this process. From then on, an interrupt prints how to
// continue, and exits at once, because the commands can resume after any step.
func ProcessConsole(out, errOut io.Writer) Console {
	_, notTerminal := unix.IoctlGetTermios(int(os.Stdin.Fd()), unix.TCGETS)
	c := Console{In: os.Stdin, Out: out, Err: errOut, Interactive: notTerminal == nil, interrupts: make(chan os.Signal, 1)}
	c.acceptInterrupts()
	go func() {
		number, _ := (<-c.interrupts).(syscall.Signal)
		fmt.Fprintln(os.Stderr, "\npgha-agent: interrupted; to continue, repeat the same command")
		os.Exit(128 + int(number)) //nolint:forbidigo // replaces the default action of the signal
	}()
	return c
}

func (c Console) acceptInterrupts() {
	if c.interrupts != nil {
		signal.Notify(c.interrupts, syscall.SIGINT, syscall.SIGTERM)
	}
}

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
		_, _, err := parseToken(answer)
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

// flagError reports an invalid or missing flag. value is empty if the flag is missing or is a secret.
func flagError(flag, value, problem, hint string) error {
	name := "--" + flag
	if value != "" {
		name += " " + strconv.Quote(value)
	}
	return errhint.With(errors.New(name+": "+problem), "%s", hint)
}

// conflict returns an error if a flag is set and differs from the value in source.
func conflict[T comparable](flag string, given, actual T, source, hint string) error {
	var unset T
	if given == unset || given == actual {
		return nil
	}
	return flagError(flag, fmt.Sprint(given), fmt.Sprintf("%s has %q", source, fmt.Sprint(actual)),
		strings.TrimSpace("omit --"+flag+"\n"+hint))
}
