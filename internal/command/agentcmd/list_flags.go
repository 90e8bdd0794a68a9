package agentcmd

import (
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pgha/pgha/internal/base/textfile"
)

// listValue is a list of addresses or names that also takes white space as a separator, as in --hosts "$(cat FILE)".
// pflag would read only the first line.
type listValue struct{ pflag.Value }

func (v listValue) Set(text string) error {
	items := strings.Fields(strings.ReplaceAll(string(textfile.Decode([]byte(text))), ",", " "))
	return v.Value.Set(strings.Join(items, ","))
}

// useListValues applies listValue to the lists of cmd and its subcommands.
func useListValues(cmd *cobra.Command) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if f.Value.Type() == "stringSlice" {
			f.Value, f.DefValue = listValue{f.Value}, strings.Trim(f.DefValue, "[]") // help shows any other default
		}
	})
	for _, sub := range cmd.Commands() {
		useListValues(sub)
	}
}
