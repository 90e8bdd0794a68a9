// Package zookeeper keeps a cluster's document (package document) in ZooKeeper.
//
// The znode <base>/pgha contains a header line and the document. Its only child is named after a random token that
// changes with every write, and a write is one transaction that also deletes the previous child. ZooKeeper's own
// version numbers would repeat after the znode is created again or the ensemble is restored; the token does not.
package zookeeper

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"path"
	"strings"

	"github.com/go-zookeeper/zk"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/document"
)

// anyVersion makes an operation independent of a znode's version.
const anyVersion = -1

// Transport implements document.WatchTransport.
type Transport struct {
	base, node string
	acl        []zk.ACL
	sessions   sessions
}

var _ document.WatchTransport = (*Transport)(nil)

// New returns a transport for the cluster at base, such as "/service/demo". It connects on first use.
func New(o Options, base string) (*Transport, error) {
	acl, err := o.acl()
	if err != nil {
		return nil, err
	}
	if len(o.Servers) == 0 {
		return nil, errors.New("no ZooKeeper server is configured")
	}
	base = path.Clean("/" + base)
	return &Transport{base: base, node: path.Join(base, "pgha"), acl: acl, sessions: sessions{opts: o}}, nil
}

// Describe implements document.Transport.
func (t *Transport) Describe() string { return "znode " + t.node }

// Close implements document.WatchTransport.
func (t *Transport) Close() { t.sessions.close() }

func object(content []byte) document.Object {
	header, data, _ := bytes.Cut(content, []byte("\n"))
	identity, version, ok := strings.Cut(string(header), " ")
	if !ok || identity == "" {
		return document.Object{Identity: "unknown", Data: content} // reported as damaged
	}
	return document.Object{Identity: identity, Version: version, Data: data}
}

// barrier makes the session's later reads linearizable. A transaction needs a quorum even if it changes nothing,
// whereas ZooKeeper's sync request may be served by a deposed leader.
func barrier(conn *zk.Conn) error {
	_, err := conn.Multi(&zk.CheckVersionRequest{Path: "/", Version: anyVersion})
	if errors.Is(err, zk.ErrNoAuth) { // the failed transaction was committed too
		return nil
	}
	return err
}

// Get implements document.Transport.
func (t *Transport) Get(ctx context.Context) (document.Object, error) {
	return request(ctx, &t.sessions, func(conn *zk.Conn) (document.Object, error) {
		if err := barrier(conn); err != nil {
			return document.Object{}, err
		}
		content, _, err := conn.Get(t.node)
		switch {
		case errors.Is(err, zk.ErrNoNode):
			return document.Object{}, nil
		case err != nil:
			return document.Object{}, err
		}
		return object(content), nil
	})
}

// Put implements document.Transport.
func (t *Transport) Put(ctx context.Context, previous document.Object, data []byte, _ string) (document.Object, error) {
	next := document.Object{Identity: previous.Identity, Version: rand.Text(), Data: data}
	if !previous.Exists() {
		next.Identity = next.Version
	}
	content := fmt.Appendf(nil, "%s %s\n%s", next.Identity, next.Version, data)
	token := &zk.CreateRequest{Path: t.node + "/" + next.Version, Data: []byte{}, Acl: t.acl}
	return request(ctx, &t.sessions, func(conn *zk.Conn) (_ document.Object, err error) {
		if previous.Exists() {
			_, err = conn.Multi(&zk.DeleteRequest{Path: t.node + "/" + previous.Version, Version: anyVersion}, token,
				&zk.SetDataRequest{Path: t.node, Data: content, Version: anyVersion})
		} else if err = t.createParents(conn); err == nil {
			_, err = conn.Multi(&zk.CreateRequest{Path: t.node, Data: content, Acl: t.acl}, token)
		}
		if errors.Is(err, zk.ErrNoNode) || errors.Is(err, zk.ErrNodeExists) {
			err = document.ErrConflict
		}
		return next, err
	})
}

func (t *Transport) createParents(conn *zk.Conn) error {
	parent := "/"
	for name := range strings.SplitSeq(t.base[1:], "/") {
		parent = path.Join(parent, name)
		found, err := exists(conn, parent)
		if err == nil && !found {
			_, err = conn.Create(parent, []byte{}, 0, t.acl)
		}
		if err != nil && !errors.Is(err, zk.ErrNodeExists) {
			return fmt.Errorf("could not create %s: %w", parent, err)
		}
	}
	return nil
}

// Patroni implements document.Transport. Patroni's keys are znodes directly below the base path, and its leader key is
// ephemeral.
func (t *Transport) Patroni(ctx context.Context, withKeys bool) (document.Patroni, error) {
	names := []string{dcs.KeyLeader}
	if withKeys {
		names = append(names, document.ImportedKeys()...)
	}
	return request(ctx, &t.sessions, func(conn *zk.Conn) (document.Patroni, error) {
		p := document.Patroni{Keys: map[string][]byte{}}
		for _, name := range names {
			value, _, err := conn.Get(path.Join(t.base, name))
			if err != nil && !errors.Is(err, zk.ErrNoNode) {
				return p, err
			}
			p.Keys[name] = value
		}
		p.Holder = string(p.Keys[dcs.KeyLeader])
		return p, nil
	})
}

// Watch implements document.WatchTransport.
func (t *Transport) Watch(ctx context.Context, _ document.Object, deliver func(document.Object)) error {
	type watch struct {
		object document.Object
		events <-chan zk.Event
	}
	for {
		w, err := request(ctx, &t.sessions, func(conn *zk.Conn) (watch, error) {
			for {
				content, _, events, err := conn.GetW(t.node)
				if !errors.Is(err, zk.ErrNoNode) {
					return watch{object(content), events}, err
				}
				// If the znode was created between the two requests, the watch would report only its next change.
				if created, _, events, err := conn.ExistsW(t.node); err != nil || !created {
					return watch{events: events}, err
				}
			}
		})
		if err != nil {
			return err
		}
		deliver(w.object)
		select {
		case <-ctx.Done():
			return nil
		case event := <-w.events:
			if event.Err != nil {
				return event.Err
			}
		}
	}
}
