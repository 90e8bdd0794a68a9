package ctlcmd

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/postgres"
)

type queryOptions struct {
	command, file     string
	user, database    string
	target            memberTarget
	promptPassword    bool
	format, delimiter string
	watch             watchOptions
}

const (
	// queryConnectTimeout limits the connection attempt to one member.
	queryConnectTimeout = 5 * time.Second
	// maxRowSize is PostgreSQL's own limit, in bytes.
	maxRowSize = 1 << 30
)

func newQueryCmd(a *app) *cobra.Command {
	opt := queryOptions{format: formatTSV}
	cmd := &cobra.Command{
		Use:   "query [CLUSTER]",
		Short: "Run SQL on a member",
		Long: `Run SQL on a member, by default the leader, and print the rows of the last statement.

As in psql, the credentials come from flags, PGUSER and PGPASSWORD, or the password file. If the
connection fails, the exit status is 1. If the SQL fails, the error is printed as a row and the exit
status is 0, as in patronictl.

With pgha.tls, the member's certificate is verified, unless PGSSLMODE is set. The password is sent
in clear text, as LDAP and PAM require, only with PGREQUIREAUTH=password.`,
		Example: `  pghactl query -c 'SELECT pg_is_in_recovery()' -U postgres
  pghactl query -r replica -f report.sql --format json`,
		Args: optionalCluster(),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.runQuery(cmd.Context(), firstArg(args), opt)
		},
	}
	f := cmd.Flags()
	f.StringVar(&opt.command, "command", "", "SQL to run (short: -c)")
	f.StringVarP(&opt.file, "file", "f", "", "file with the SQL to run (- for standard input)")
	f.StringVarP(&opt.user, "username", "U", "", "user")
	f.StringVar(&opt.database, "dbname", "postgres", "database name (short: -d)")
	f.BoolVar(&opt.promptPassword, "password", false, "prompt for the password")
	a.addTargetFlags(cmd, &opt.target)
	addChoice(cmd, &opt.format, "format", "", "pretty, tsv, json or yaml",
		formatPretty, formatTSV, formatJSON, formatYAML)
	f.StringVar(&opt.delimiter, "delimiter", "\t", "column separator for tsv")
	opt.watch.add(cmd)
	return cmd
}

// errorRows converts an SQL error into a result row, as patronictl does. It returns other errors unchanged.
func (a *app) errorRows(err error, format string) (cols []column, rows [][]compatCell, _ error) {
	failed, ok := errors.AsType[*pgconn.PgError](err)
	_, loginFailed := errors.AsType[*pgconn.ConnectError](err)
	if !ok || loginFailed && !a.env.ui.policy().loginFailureIsRow {
		return nil, nil, err
	}
	a.env.infof("%s", failed.Message)
	if format != formatTSV {
		cols = []column{{title: "time"}, {title: "error"}}
	}
	return cols, [][]compatCell{{a.env.now().Format("2006-01-02 15:04:05"), "ERROR, SQLSTATE: " + failed.Code}}, nil
}

// completeQuery validates the options and reads the SQL file, if there is one.
func (a *app) completeQuery(opt *queryOptions) error {
	if (opt.command == "") == (opt.file == "") {
		return usagef("specify exactly one of --command and --file")
	}
	if err := opt.target.validate(); err != nil || opt.file == "" {
		return err
	}
	text, err := a.readSource(opt.file)
	opt.command = string(text)
	return err
}

func (a *app) runQuery(ctx context.Context, name string, opt queryOptions) error {
	err := a.completeQuery(&opt)
	if err != nil {
		return err
	}
	password := ""
	if opt.promptPassword {
		if password, err = a.readPassword(); err != nil {
			return err
		}
	}
	return a.repeat(ctx, opt.watch, func(ctx context.Context, w io.Writer) error {
		cols, rows, err := a.query(ctx, name, password, opt)
		if err != nil {
			if cols, rows, err = a.errorRows(err, opt.format); err != nil {
				return err
			}
		}
		switch opt.format {
		case formatPretty:
			drawBox(w, "", cols, cellTexts(rows, pythonText))
			return nil
		case formatTSV:
			w = a.exportWriter(w)
			return printDelimited(w, opt.delimiter, cols, rows)
		}
		objects := make([]keyedRow, len(rows))
		for i, row := range rows {
			for j, cell := range row {
				objects[i] = append(objects[i], keyedCell{cols[j].title, cell})
			}
		}
		return encodeRows(w, opt.format, objects)
	})
}

// exportWriter removes the filter for control characters unless w is a terminal, because an export must keep the
// values.
func (a *app) exportWriter(w io.Writer) io.Writer {
	if a.env.stdoutTTY {
		return w
	}
	return safetext.Unfiltered(w)
}

// readPassword turns off the echo itself, because term.ReadPassword would ignore Ctrl-C and the input of readLine.
func (a *app) readPassword() (string, error) {
	if f, ok := a.env.stdin.(*os.File); ok && a.env.stdinTTY {
		shown, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS)
		if err != nil {
			return "", err
		}
		hidden := *shown
		hidden.Lflag &^= unix.ECHO
		if err := unix.IoctlSetTermios(int(f.Fd()), unix.TCSETS, &hidden); err != nil {
			return "", err
		}
		defer func() {
			_ = unix.IoctlSetTermios(int(f.Fd()), unix.TCSETS, shown) // the terminal may already be closed
			fmt.Fprintln(a.env.stderr)
		}()
	}
	return a.readLine("Password", "")
}

// query runs the SQL on the first matching member that accepts a connection, and returns the rows of the last
// statement.
func (a *app) query(ctx context.Context, name, password string, opt queryOptions) ([]column, [][]compatCell, error) {
	s, c, err := a.openCluster(ctx, name)
	if err != nil {
		return nil, nil, err
	}
	s.close()
	endpoints, err := opt.target.endpoints(c)
	if err != nil {
		return nil, nil, err
	}
	for _, e := range endpoints {
		var conn *pgconn.PgConn
		if conn, err = dialMember(ctx, e, s.settings.members, password, opt); err != nil {
			err = fmt.Errorf("member %s: %w", e.Member, err)
			continue
		}
		cols, rows, err := lastRows(ctx, conn, opt.command)
		return cols, rows, errors.Join(err, conn.Close(context.WithoutCancel(ctx)))
	}
	return nil, nil, err
}

func dialMember(
	ctx context.Context, e endpoint, members *tls.Config, password string, opt queryOptions,
) (*pgconn.PgConn, error) {
	config, err := postgres.ParseKeywords(map[string]string{
		"host": e.Host, "port": e.Port, "dbname": opt.database, "user": opt.user, "password": password,
		"application_name": "pghactl",
	})
	if err != nil {
		return nil, err
	}
	config.ConnectTimeout, config.MaxProtocolMessageBodyLen = queryConnectTimeout, maxRowSize
	postgres.TrustMembers(&config.Config, members)
	conn, err := postgres.Open(ctx, config)
	if err != nil {
		return nil, err
	}
	return conn.PgConn(), nil
}

func lastRows(ctx context.Context, conn *pgconn.PgConn, sql string) (cols []column, rows [][]compatCell, err error) {
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil || len(results) == 0 {
		return nil, nil, err
	}
	last := results[len(results)-1]
	for _, f := range last.FieldDescriptions {
		cols = append(cols, column{title: f.Name})
	}
	for _, values := range last.Rows {
		row := make([]compatCell, len(values))
		for i, v := range values {
			row[i] = queryCell(last.FieldDescriptions[i].DataTypeOID, v)
		}
		rows = append(rows, row)
	}
	return cols, rows, nil
}

// queryCell converts integers and booleans, and returns other values in PostgreSQL's text format.
func queryCell(oid uint32, text []byte) compatCell {
	switch {
	case text == nil:
		return nil
	case oid == pgtype.BoolOID:
		return string(text) == "t"
	case oid == pgtype.Int2OID || oid == pgtype.Int4OID || oid == pgtype.Int8OID:
		return json.Number(text)
	}
	return string(text)
}

// pythonText formats a cell as patronictl does, with Python's None, True and False.
func pythonText(cell compatCell) string {
	switch v := cell.(type) {
	case nil:
		return "None"
	case bool:
		if v {
			return "True"
		}
		return "False"
	default:
		return fmt.Sprint(v)
	}
}

func printDelimited(w io.Writer, delimiter string, cols []column, rows [][]compatCell) error {
	var text strings.Builder
	if len(cols) > 0 {
		fmt.Fprintln(&text, strings.Join(titles(cols), delimiter))
	}
	for _, row := range cellTexts(rows, pythonText) {
		fmt.Fprintln(&text, strings.Join(row, delimiter))
	}
	_, err := io.WriteString(w, text.String())
	return err
}
