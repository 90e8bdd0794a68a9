// Package clidoc renders the reference page and the man page of a cobra command tree. Only tests import it, so it
// adds nothing to the released programs.
package clidoc

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/base/lazy"
)

// Sync compares the pages in the repository at dir with the command tree and returns an error if they differ. If the
// environment variable PGHA_WRITE_REFERENCE is set, as "go generate" does, it writes the pages instead.
func Sync(root *cobra.Command, dir string) error {
	for name, text := range map[string]string{
		"docs/reference/" + root.Name() + ".md":    Markdown(root),
		"deploy/package/man/" + root.Name() + ".1": Man(root),
	} {
		path := filepath.Join(dir, name)
		if os.Getenv("PGHA_WRITE_REFERENCE") != "" {
			if err := os.WriteFile(path, []byte(text), 0o644); err != nil { //nolint:gosec // a public document
				return err
			}
		} else if old, err := os.ReadFile(path); err != nil || string(old) != text {
			return fmt.Errorf("%s is missing or out of date: run make gen", name)
		}
	}
	return nil
}

// subcommands returns all visible descendants of cmd in alphabetical order.
func subcommands(cmd *cobra.Command) []*cobra.Command {
	var all []*cobra.Command
	for _, sub := range cmd.Commands() {
		if sub.IsAvailableCommand() {
			all = append(append(all, sub), subcommands(sub)...)
		}
	}
	return all
}

func description(cmd *cobra.Command) string {
	if cmd.Long == "" {
		return cmd.Short + "."
	}
	return strings.TrimSpace(cmd.Long)
}

// blocks calls emit for each paragraph of a help text, and for each run of indented lines, which is preformatted.
func blocks(text string, emit func(block string, preformatted bool)) {
	for paragraph := range strings.SplitSeq(text, "\n\n") {
		lines := strings.Split(strings.Trim(paragraph, "\n"), "\n")
		for len(lines) > 0 {
			indented, n := strings.HasPrefix(lines[0], " "), 1
			for n < len(lines) && strings.HasPrefix(lines[n], " ") == indented {
				n++
			}
			emit(strings.Join(lines[:n], "\n"), indented)
			lines = lines[n:]
		}
	}
}

// dedent removes the two spaces by which cobra indents examples and flags.
func dedent(text string) string {
	return strings.Trim(strings.ReplaceAll("\n"+text, "\n  ", "\n"), "\n")
}

var forceFlagLine = lazy.Regexp(`(?m)^ +(--force +do not prompt for confirmation|-y, --yes +same as --force)\n`)

// synopsis returns the usage line of cmd and its flags. The flags that skip a prompt are the same for many commands, so
// they appear only as [--force] in the usage line. forceNote describes them once.
func synopsis(cmd *cobra.Command) string {
	usage, flags := strings.TrimSuffix(cmd.UseLine(), " [flags]"), cmd.LocalFlags().FlagUsagesWrapped(112)
	if forceFlagLine().MatchString(flags) {
		usage += " [--force]"
		flags = forceFlagLine().ReplaceAllString(flags, "")
	}
	return strings.TrimSpace(usage + "\n\n" + dedent(flags))
}

// forceNote describes the flags that synopsis leaves out.
func forceNote(root *cobra.Command) string {
	const note = "A command with `[--force]` prompts for confirmation. Add `--force`%s to skip the prompt."
	if slices.ContainsFunc(subcommands(root), func(c *cobra.Command) bool { return c.Flags().Lookup("yes") != nil }) {
		return fmt.Sprintf(note, ", `--yes` or `-y`")
	}
	return fmt.Sprintf(note, "")
}

// Markdown returns one page that describes root and all its subcommands.
func Markdown(root *cobra.Command) string {
	var b strings.Builder
	escape := strings.NewReplacer("<", `&lt;`, "*", `\*`, "|", `\|`).Replace
	code := func(language, text string) {
		if text != "" {
			fmt.Fprintf(&b, "\n```%s\n%s\n```\n", language, text)
		}
	}
	describe := func(cmd *cobra.Command) {
		if text := synopsis(cmd); text != cmd.CommandPath() { // otherwise it repeats the heading
			code("text", text)
		}
		blocks(description(cmd), func(block string, preformatted bool) {
			if preformatted {
				code("text", dedent(block))
			} else {
				fmt.Fprintf(&b, "\n%s\n", escape(block))
			}
		})
		if len(cmd.Aliases) > 0 {
			fmt.Fprintf(&b, "\nAliases: `%s`\n", strings.Join(cmd.Aliases, "`, `"))
		}
		// The examples of a group repeat those of its subcommands, and the bare command repeats the heading.
		group := cmd != root && cmd.HasAvailableSubCommands() && synopsis(cmd) == cmd.CommandPath()
		if example := dedent(cmd.Example); !group && example != cmd.CommandPath() {
			code("sh", example)
		}
	}
	fmt.Fprintf(&b, "# %s\n\n<!-- Generated from the command's help by \"make gen\". Do not edit. -->\n", root.Name())
	describe(root)
	fmt.Fprintf(&b, "\n## Commands\n\n%s\n\n", forceNote(root))
	for _, cmd := range root.Commands() {
		if cmd.IsAvailableCommand() {
			fmt.Fprintf(&b, "- [`%s`](#%s-%[1]s): %[3]s\n", cmd.Name(), root.Name(), escape(cmd.Short))
		}
	}
	for _, cmd := range subcommands(root) {
		fmt.Fprintf(&b, "\n## %s\n", cmd.CommandPath())
		describe(cmd)
	}
	return b.String()
}

// roff escapes text for a man page.
func roff(text string) string {
	text = strings.NewReplacer(`\`, `\e`, "-", `\-`, "'", `\(aq`, "`", `\(ga`, "…", "...").Replace(text)
	return strings.ReplaceAll("\n"+text, "\n.", "\n\\&.")[1:]
}

// Man returns one man page for section 1 that describes root and all its subcommands.
func Man(root *cobra.Command) string {
	var b strings.Builder
	code := func(title, text string) {
		if text != "" {
			fmt.Fprintf(&b, "%s.PP\n.nf\n%s\n.fi\n", title, roff(strings.TrimRight(text, "\n")))
		}
	}
	describe := func(cmd *cobra.Command, flagsTitle, examplesTitle string) {
		blocks(description(cmd), func(block string, preformatted bool) {
			if preformatted {
				code("", block)
			} else {
				fmt.Fprintf(&b, ".PP\n%s\n", roff(block))
			}
		})
		code(flagsTitle, cmd.LocalFlags().FlagUsagesWrapped(72))
		code(examplesTitle, cmd.Example)
	}
	b.WriteString(".\\\" Generated from the command's help by \"make gen\". Do not edit.\n")
	fmt.Fprintf(&b, ".TH %s 1 \"\" pgha \"pgha Manual\"\n.nh\n.ad l\n", roff(strings.ToUpper(root.Name())))
	fmt.Fprintf(&b, ".SH NAME\n%s \\- %s\n", roff(root.Name()), roff(root.Short))
	fmt.Fprintf(&b, ".SH SYNOPSIS\n%s\n.br\n%s COMMAND [flags]\n.SH DESCRIPTION\n",
		roff(root.UseLine()), roff(root.Name()))
	describe(root, ".SH OPTIONS\n", ".SH EXAMPLES\n")
	b.WriteString(".SH COMMANDS\n")
	for _, cmd := range subcommands(root) {
		fmt.Fprintf(&b, ".SS %s\n", roff(cmd.UseLine()))
		describe(cmd, ".PP\nOptions:\n", ".PP\nExamples:\n")
	}
	return b.String()
}
