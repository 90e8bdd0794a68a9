package accounts

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/restapi"
	"github.com/pgha/pgha/internal/restapi/client"
)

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
		Method: http.MethodGet, Path: readPath, Access: restapi.Admin, Role: account.Viewer,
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
		Method: http.MethodPost, Path: writePath, Access: restapi.Admin, Timeout: storeTimeout,
		Action: "change the cluster's settings or state",
		Serve: func(r *http.Request, req writeRequest) (dcs.TxnResult, error) {
			if err := req.check(scope); err != nil {
				return dcs.TxnResult{}, feature.BadRequest(err)
			}
			res, err := store.Apply(r.Context(), req.Txn)
			if err == nil {
				restapi.NoChange(r.Context()) // the store has recorded it, with its content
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
		r, err = feature.Call[readResponse](ctx, s.Agents, http.MethodGet, url, readPath, nil)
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
	return feature.Call[dcs.TxnResult](ctx, s.Agents, http.MethodPost, url, writePath, writeRequest{s.Scope, txn})
}
