// Package accounts manages the named accounts of the REST API and the web UI, and lets pghactl reach the consensus
// store through an agent with such an account.
package accounts

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/lazy"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/feature"
)

// Key holds the accounts by name. It contains password hashes, and no route returns it.
const Key storekey.Key[map[string]account.Account] = "pgha/accounts"

// The routes, which only administrators may use.
const (
	ListPath   = "/pgha/accounts"        // GET returns []Info
	ChangePath = "/pgha/accounts/change" // POST takes a Request and returns an Info
)

const (
	maxAccounts = 100
	minPassword = 12 // bytes
)

// Action is a kind of change.
type Action string

// The actions.
const (
	Add         Action = "add"
	Remove      Action = "remove"
	SetRole     Action = "set-role"
	SetPassword Action = "set-password"
)

// Request changes one account.
type Request struct {
	Action Action       `json:"action"`
	Name   string       `json:"name"`
	Role   account.Role `json:"role,omitempty"`
	// Password is generated if Add or SetPassword has none.
	Password string `json:"password,omitempty"`
}

// Info describes an account. Its JSON form is documented output of pghactl.
type Info struct {
	Name            string       `json:"name"`
	Role            account.Role `json:"role"`
	PasswordChanged time.Time    `json:"password_changed"`
	// Password is set only in the response to the request that has generated it.
	Password string `json:"password,omitempty"`
}

// Register makes the REST API accept the accounts, and adds the routes.
func Register(host *feature.Host) {
	host.REST.SetAccounts(func() map[string]account.Account {
		all, _ := Key.In(host.Snapshot())
		return all
	})
	feature.Route[feature.NoBody, []Info]{
		Method: http.MethodGet, Path: ListPath, Access: api.Admin,
		Serve: func(r *http.Request, _ feature.NoBody) ([]Info, error) { return list(r.Context(), host.Store) },
	}.Mount(host)
	feature.Route[Request, Info]{
		Method: http.MethodPost, Path: ChangePath, Access: api.Admin,
		Action: "change an account",
		Serve: func(r *http.Request, req Request) (Info, error) {
			if err := req.check(host.Settings().Config.RestAPI.Authentication.Username); err != nil {
				return Info{}, feature.BadRequest(err)
			}
			verbs := map[Action]string{SetRole: "change the role of", SetPassword: "change the password of"}
			action := cmp.Or(verbs[req.Action], string(req.Action)) + " the account " + req.Name
			api.DescribeChange(r.Context(), action, "")
			return change(r.Context(), host.Store, req)
		},
	}.Mount(host)
	mountStore(host)
}

func list(ctx context.Context, store storekey.Store) ([]Info, error) {
	snapshot, err := load(ctx, store)
	all, _ := Key.In(snapshot)
	infos := []Info{}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		infos = append(infos, Info{Name: name, Role: all[name].Role, PasswordChanged: all[name].Changed})
	}
	return infos, err
}

var accountName = lazy.Regexp(`^[a-zA-Z0-9][\w.@-]{0,62}$`)

// check validates r. shared is the user name in restapi.authentication.
func (r Request) check(shared string) error {
	switch {
	case !slices.Contains([]Action{Add, Remove, SetRole, SetPassword}, r.Action):
		return errhint.With(fmt.Errorf("action: invalid value %q", r.Action), "use add, remove, set-role or set-password")
	case !accountName().MatchString(r.Name):
		return errhint.With(fmt.Errorf("name: invalid value %q", r.Name), "use up to 63 letters, digits and . _ @ -")
	case r.Name == shared && r.Action != Remove:
		return errhint.With(fmt.Errorf("name: %q is the account in restapi.authentication", r.Name),
			"choose another name; to change that account's password, run: pghactl rotate-password --restapi")
	case (r.Action == Add || r.Action == SetRole) && !slices.Contains(account.Roles(), r.Role):
		return errhint.With(fmt.Errorf("role: invalid value %q", r.Role), "use viewer, operator or administrator")
	case r.Password != "" && len(r.Password) < minPassword:
		return errhint.With(fmt.Errorf("password: shorter than %d characters", minPassword),
			"use a longer one, or omit it to have one generated")
	}
	return account.CheckPassword(r.Password)
}

func change(ctx context.Context, store storekey.Store, r Request) (Info, error) {
	info := Info{Name: r.Name}
	var fresh account.Account
	if r.Action == Add || r.Action == SetPassword {
		if r.Password == "" {
			info.Password = rand.Text()
		}
		fresh = account.New(r.Role, cmp.Or(r.Password, info.Password))
	}
	var refusal error
	_, err := Key.Update(ctx, store, func(stored *map[string]account.Account) {
		a, exists := (*stored)[r.Name]
		refusal = r.conflict(exists, len(*stored))
		if refusal != nil {
			return
		}
		all := map[string]account.Account{}
		maps.Copy(all, *stored)
		switch r.Action {
		case Add:
			a = fresh
		case SetPassword:
			fresh.Role = a.Role
			a = fresh
		case SetRole:
			a.Role = r.Role
		case Remove:
		}
		all[r.Name] = a
		if r.Action == Remove {
			delete(all, r.Name)
		}
		*stored = all
		info.Role, info.PasswordChanged = a.Role, a.Changed
	})
	if refusal != nil {
		return Info{}, feature.Refuse(http.StatusConflict, "conflict", refusal)
	}
	return info, err
}

func (r Request) conflict(exists bool, count int) error {
	switch {
	case r.Action != Add && !exists:
		return errhint.With(fmt.Errorf("account %s does not exist", r.Name), "to see the names, run: pghactl account list")
	case r.Action == Add && exists:
		return errhint.With(fmt.Errorf("account %s exists already", r.Name),
			"use pghactl account set-role or pghactl account set-password")
	case r.Action == Add && count >= maxAccounts:
		return errhint.With(fmt.Errorf("the cluster has %d accounts, which is the limit", count),
			"remove one with pghactl account remove")
	}
	return nil
}

// The routes through which pghactl reaches the consensus store.
const (
	readPath  = "/pgha/store"       // GET, for viewers
	writePath = "/pgha/store/apply" // POST, for administrators
)

const storeTimeout = 5 * time.Second

type readResponse struct {
	Scope    string       `json:"scope"`
	Snapshot dcs.Snapshot `json:"snapshot"`
}

type writeRequest struct {
	Scope string  `json:"scope"`
	Txn   dcs.Txn `json:"txn"`
}

func load(ctx context.Context, store storekey.Store) (dcs.Snapshot, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	return store.Load(ctx)
}

func mountStore(host *feature.Host) {
	scope := host.Settings().Config.Scope
	feature.Route[feature.NoBody, readResponse]{
		Method: http.MethodGet, Path: readPath, Access: api.Admin, Role: account.Viewer,
		Serve: func(r *http.Request, _ feature.NoBody) (readResponse, error) {
			s, err := load(r.Context(), host.Store)
			s.KVs = slices.DeleteFunc(slices.Clone(s.KVs), func(kv dcs.KV) bool { return kv.Key == string(Key) })
			return readResponse{scope, s}, err
		},
	}.Mount(host)
	store := history.AuditedStore{Store: host.Store, Warn: func(err error) {
		host.Log.Warn("could not store an audit record", zap.Error(err))
	}}
	feature.Route[writeRequest, dcs.TxnResult]{
		Method: http.MethodPost, Path: writePath, Access: api.Admin, Timeout: storeTimeout,
		Action: "change the cluster's settings or state",
		Serve: func(r *http.Request, req writeRequest) (dcs.TxnResult, error) {
			if err := req.check(scope); err != nil {
				return dcs.TxnResult{}, feature.BadRequest(err)
			}
			res, err := store.Apply(r.Context(), req.Txn)
			if err == nil {
				api.NoChange(r.Context()) // the store has recorded it, with its content
			}
			return res, err
		},
	}.Mount(host)
}

// check permits only the writes that the commands of pghactl need.
func (r writeRequest) check(scope string) error {
	if r.Scope != scope {
		return fmt.Errorf("this agent belongs to cluster %s, not %q", scope, r.Scope)
	}
	protected := []string{string(Key), string(history.Key), string(history.AuthorKey), dcs.KeyLeader}
	for _, op := range r.Txn.Then {
		if op.Lease != 0 || slices.Contains(protected, op.Key) || op.Key == dcs.KeyConfig && op.Delete {
			return errhint.With(fmt.Errorf("the key %s cannot be changed through an agent", op.Key),
				"run the command on a member")
		}
	}
	return nil
}

// Store is the consensus store of a cluster as its agents serve it.
type Store struct {
	Scope  string
	Agents *client.Client
	// URLs are the agents' base URLs, which are tried in order.
	URLs []string
}

// RecordsWrites implements history.Remote.
func (Store) RecordsWrites() {}

// Close closes idle connections.
func (s Store) Close() error {
	s.Agents.Close()
	return nil
}

// Load returns all keys except the accounts.
func (s Store) Load(ctx context.Context) (dcs.Snapshot, error) {
	_, snapshot, err := s.find(ctx)
	return snapshot, err
}

// find returns the first agent that can read the store, and what it has read.
func (s Store) find(ctx context.Context) (url string, _ dcs.Snapshot, err error) {
	for _, url = range s.URLs {
		var r readResponse
		r, err = feature.Call[readResponse](ctx, s.Agents, http.MethodGet, client.AnyMemberAt(url), readPath, nil)
		if err == nil && r.Scope != s.Scope {
			err = errhint.With(fmt.Errorf("%s belongs to cluster %s", url, r.Scope), "check the cluster name")
		}
		if e, ok := errors.AsType[*client.Error](err); err == nil || ok && e.Kind == client.KindUnauthorized {
			return url, r.Snapshot, err
		}
	}
	return "", dcs.Snapshot{}, err
}

// Apply sends txn to one agent, and does not repeat it.
func (s Store) Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	url, _, err := s.find(ctx)
	if err != nil {
		return dcs.TxnResult{}, err
	}
	return feature.Call[dcs.TxnResult](ctx, s.Agents, http.MethodPost, client.AnyMemberAt(url), writePath,
		writeRequest{s.Scope, txn})
}
