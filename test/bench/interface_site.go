package main

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/test/cluster"
)

// size is what a cluster holds in addition to what init creates.
type size struct{ members, databases, roles, slots, backups, switchovers int }

func sizeOf(factor, members int) size {
	return size{
		members: members, databases: 10 * factor, roles: 22 * factor, slots: factor, backups: factor,
		switchovers: factor,
	}
}

func (z size) String() string {
	return fmt.Sprintf("members: %d, databases: %d, roles: %d, permanent slots: %d, backups: %d, switchovers: %d",
		z.members, z.databases, z.roles, z.slots, z.backups, z.switchovers)
}

// site is a deployment whose interfaces are called.
type site struct {
	*deployment
	contender string
	size      size

	web            *http.Client
	user, password string       // of the REST API
	operation      string       // the ID of a finished one
	session        *http.Cookie // of the web UI; all members accept it
	calls          int
}

// callTimeout limits one call.
const callTimeout = time.Minute

// open sets up the cluster, with its backups.
func (t *site) open(ctx context.Context, o options) (err error) {
	t.deployment, err = deploy(ctx, t.contender, o, layout{
		hosts: t.size.members, slots: t.size.slots, backups: t.contender == pgha, tls: true,
	})
	if err != nil {
		return err
	}
	for _, m := range t.Machines {
		err = errors.Join(err,
			os.WriteFile(m.Path(passwordFile), []byte(rand.Text()), 0o600),
			os.WriteFile(m.Path(declarationFile), []byte("roles: [{name: declared, password: generate}]"), 0o600))
	}
	if err := errors.Join(err, t.openWeb()); err != nil || t.contender != pgha {
		return err
	}
	if err := t.takeBackups(ctx); err != nil {
		return fmt.Errorf("could not take the backups: %w", err)
	}
	return nil
}

// openWeb creates an HTTP client that makes a new connection for each request, as curl does.
func (t *site) openWeb() error {
	var config struct {
		RestAPI struct {
			Authentication struct{ Username, Password string }
		}
	}
	text, err := os.ReadFile(t.Machines[0].Path(configFile))
	if err := errors.Join(err, yaml.Unmarshal(text, &config)); err != nil {
		return err
	}
	t.user, t.password = config.RestAPI.Authentication.Username, config.RestAPI.Authentication.Password
	verified, err := trustCA(t.Machines[0])
	if err != nil {
		return err
	}
	t.web = &http.Client{
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Transport: &http.Transport{
			DisableKeepAlives: true, TLSClientConfig: verified,
			DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
				return t.Dial(ctx, &net.Dialer{}, address)
			},
		},
	}
	return nil
}

// trustCA returns a configuration that accepts the certificates that init has issued.
func trustCA(m *machine) (*tls.Config, error) {
	text, err := os.ReadFile(m.Path(caFile))
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(text)
	return &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13}, err
}

// takeBackups waits for the backup with which a new cluster begins, and adds incremental ones.
func (t *site) takeBackups(ctx context.Context) error {
	first, cancel := context.WithTimeout(ctx, runTimeout)
	defer cancel()
	err := await(first, 500*time.Millisecond, func(ctx context.Context) error {
		body, err := t.perform(ctx, call{line: "GET /pgha/operations"})
		var list struct {
			Operations []struct {
				ID           json.Number
				Kind, Status string
			}
		}
		if err := errors.Join(err, json.Unmarshal(body, &list)); err != nil {
			return err
		}
		for _, operation := range list.Operations {
			if operation.Kind == "backup" && operation.Status == "succeeded" {
				t.operation = operation.ID.String()
				return nil
			}
		}
		return fmt.Errorf("the first backup has not succeeded: %s", body)
	})
	for n := 1; n < t.size.backups && err == nil; n++ {
		_, err = t.perform(ctx, call{line: "pghactl backup now --type incremental"})
	}
	return err
}

// fill adds the history, the slots, the roles and the databases, and signs in to the web UI.
func (t *site) fill(ctx context.Context) error {
	switchovers := t.size.switchovers
	if t.contender == patroni { // it needs up to two loop_wait to recover from each
		switchovers = 1
	}
	for range switchovers {
		if err := t.settle(ctx); err != nil {
			return err
		}
		if _, err := t.perform(ctx, call{line: "pghactl switchover --candidate STANDBY --force"}); err != nil {
			return err
		}
	}
	slots := map[string]any{}
	for i := range t.size.slots {
		slots[fmt.Sprint("slot", i)] = map[string]string{"type": "physical"}
	}
	patch, err := json.Marshal(map[string]any{"slots": slots})
	if err := errors.Join(err, t.settle(ctx)); err != nil {
		return err
	}
	if _, err := t.perform(ctx, call{line: "PATCH /config", body: string(patch)}); err != nil {
		return err
	}
	if err := t.createObjects(ctx); err != nil || t.contender != pgha {
		return err
	}
	form := url.Values{"user": {t.user}, "password": {t.password}}
	_, err = t.perform(ctx, call{line: "POST /ui/sign-in", body: form.Encode(), status: http.StatusSeeOther})
	return err
}

// createObjects creates the roles and the databases, and waits until the slots exist and the standbys have all of it.
func (t *site) createObjects(ctx context.Context) error {
	programs, err := cluster.Options{}.WithDefaults()
	if err != nil {
		return err
	}
	args := []string{
		"setpriv", "--reuid", "postgres", filepath.Join(programs.PostgresBin, "psql"),
		"-Xq", "-h", "/run/postgresql", "-U", "postgres", "-v", "ON_ERROR_STOP=1",
	}
	for i := range t.size.roles {
		args = append(args, "-c", fmt.Sprintf("CREATE ROLE role%d LOGIN", i))
	}
	for i := range t.size.databases { // the default strategy would write each database into the WAL
		args = append(args, "-c", fmt.Sprintf("CREATE DATABASE db%d OWNER role%[1]d STRATEGY file_copy", i))
	}
	if _, err := t.members[0].Run(ctx, args...); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, runTimeout)
	defer cancel()
	return await(ctx, 500*time.Millisecond, func(ctx context.Context) error {
		n, err := t.monitor(ctx, "SELECT count(*) FROM pg_replication_slots WHERE slot_name ~ '^slot' "+
			"UNION ALL SELECT count(*) FROM pg_stat_replication WHERE replay_lsn >= pg_current_wal_flush_lsn()")
		if err == nil && (int(n[0]) < t.size.slots || int(n[1]) < len(t.members)-1) {
			return fmt.Errorf("%d slots exist, and %d standbys have caught up", n[0], n[1])
		}
		return err
	})
}

// settle waits until the cluster has recovered from a change.
func (t *site) settle(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, runTimeout)
	defer cancel()
	return t.waitWhole(ctx)
}

// perform runs a command or sends a request, and returns its output.
func (t *site) perform(ctx context.Context, c call) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	t.calls++
	leader, standby := t.members[0], t.members[1]
	expand := strings.NewReplacer(
		"LEADER", leader.Name, "STANDBY", standby.Name, "ID", t.operation, "NUMBER", strconv.Itoa(4096+t.calls)).Replace
	words := strings.Fields(expand(c.line))
	if c.isCommand() {
		// A command that writes a file leaves it in /run.
		prefix := []string{
			"env", "--chdir=/run", "PGUSER=app", "PGDATABASE=app", "PGPASSWORD=" + t.direct.Password,
			t.ctl, "-c", configFile,
		}
		return standby.Run(ctx, append(prefix, words[1:]...)...)
	}
	body, contentType := c.body, "application/x-www-form-urlencoded"
	if strings.HasPrefix(body, "{") {
		body, contentType = expand(body), "application/json"
	}
	request, err := http.NewRequestWithContext(
		ctx, words[0], "https://"+leader.Address+":8008"+words[1], strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", contentType)
	request.SetBasicAuth(t.user, t.password)
	if t.session != nil {
		request.AddCookie(t.session)
	}
	response, err := t.web.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if cookies := response.Cookies(); len(cookies) > 0 {
		t.session = cookies[0]
	}
	out, err := io.ReadAll(response.Body)
	if code := response.StatusCode; code != c.status && (c.status != 0 || code >= http.StatusMultipleChoices) {
		return out, fmt.Errorf("status %d: %.300s", code, out)
	}
	return out, err
}
