// Package clidoc renders the reference page and the man page of a cobra command tree. Only tests import it, so it
// adds nothing to the released programs.
package clidoc

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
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

// Markdown returns one page that describes root and all its subcommands.
func Markdown(root *cobra.Command) string {
	var b strings.Builder
	escape := strings.NewReplacer("<", `&lt;`, "*", `\*`, "|", `\|`).Replace
	code := func(title, text string) {
		if text != "" {
			fmt.Fprintf(&b, "\n%s```text\n%s\n```\n", title, dedent(text))
		}
	}
	describe := func(cmd *cobra.Command) {
		code("", cmd.UseLine())
		blocks(description(cmd), func(block string, preformatted bool) {
			if preformatted {
				code("", block)
			} else {
				fmt.Fprintf(&b, "\n%s\n", escape(block))
			}
		})
		if len(cmd.Aliases) > 0 {
			fmt.Fprintf(&b, "\nAliases: `%s`\n", strings.Join(cmd.Aliases, "`, `"))
		}
		code("Flags:\n\n", cmd.LocalFlags().FlagUsagesWrapped(112))
		code("Examples:\n\n", cmd.Example)
	}
	fmt.Fprintf(&b, "# %s\n\n<!-- Generated from the command's help by \"make gen\". Do not edit. -->\n", root.Name())
	describe(root)
	b.WriteString("\n## Commands\n\n| Command | Description |\n|---|---|\n")
	for _, cmd := range subcommands(root) {
		path := cmd.CommandPath()
		fmt.Fprintf(&b, "| [`%s`](#%s) | %s |\n", path, strings.ReplaceAll(path, " ", "-"), escape(cmd.Short))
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
