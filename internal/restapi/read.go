package restapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"net"
	"net/http"
	"strings"
	"time"
)

// getPatroni implements row R-034. Peers call it before they compete for the leader key, and so does pghactl. It
// observes the server again unless the last observation is very recent, because stale positions could make the wrong
// standby appear to be ahead.
func (s *Server) getPatroni(w http.ResponseWriter, r *http.Request) {
	if incarnation, isProbe := strings.CutPrefix(r.URL.RawQuery, DuplicateNameQuery); isProbe {
		if n, ok := s.node.(DuplicateNameObserver); ok && s.Authorize(r, Member) == nil {
			host, _, _ := net.SplitHostPort(r.RemoteAddr) // RemoteAddr always has this form
			if !n.DuplicateName(host, clip(incarnation)) {
				w.WriteHeader(http.StatusServiceUnavailable)
				return
			}
		}
	}
	m := observeAs(s.node, s.recentState(r.Context()))
	b := m.status()
	b.Pgha = m.pgha()
	s.write(w, http.StatusOK, typeJSON, spaced(encodeStatus(b)))
}

// recentState returns the state, after a new observation unless the last one is very recent.
func (s *Server) recentState(ctx context.Context) *State {
	st := s.node.State()
	if s.node.Now()-st.Server.ObservedAt <= maxObservationAge {
		return st
	}
	ctx, cancel := context.WithTimeout(ctx, freshTimeout)
	defer cancel()
	return cmp.Or(s.node.Fresh(ctx), st)
}

// maxObservationAge is the age up to which an observation is reused. It limits the SQL that many pollers can cause.
const maxObservationAge = 50 * time.Millisecond

// getCluster implements row R-035.
func (s *Server) getCluster(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), queryTimeout)
	defer cancel()
	view, err := s.node.Cluster(ctx)
	if err != nil {
		s.writePage(w, http.StatusServiceUnavailable, "could not load the cluster state: "+err.Error())
		return
	}
	doc := DescribeCluster(view)
	if r.URL.RawQuery == AddressesQuery {
		doc.Pause, doc.ScheduledSwitchover = false, nil
		for i, m := range doc.Members {
			doc.Members[i] = ClusterMember{
				Name: m.Name, Role: m.Role, State: m.State, APIURL: m.APIURL, Host: m.Host, Port: m.Port,
			}
		}
	}
	body, err := json.Marshal(doc)
	if err != nil {
		s.writePage(w, http.StatusInternalServerError, "could not load the cluster state: "+err.Error())
		return
	}
	s.write(w, http.StatusOK, typeJSON, spaced(body))
}

// getHistory implements row R-036.
func (s *Server) getHistory(w http.ResponseWriter) {
	m := observe(s.node)
	body := []byte(m.View.History)
	if !m.view || !beginsWith("[", body) {
		body = []byte("[]")
	}
	s.write(w, http.StatusOK, typeJSON, spaced(body))
}

// getStored serves a JSON object from the store unchanged (rows ). If allowStale is true, it also serves
// it from an expired view.
func (s *Server) getStored(w http.ResponseWriter, desc string, allowStale bool, field func(ViewState) json.RawMessage) {
	m := observe(s.node)
	doc := field(m.View)
	if !m.view && !allowStale || !isObject(doc) {
		s.writePage(w, http.StatusBadGateway, "there is no valid "+desc+" in the consensus store")
		return
	}
	s.write(w, http.StatusOK, typeJSON, spaced(doc))
}

func isObject(doc []byte) bool { return beginsWith("{", doc) }

func beginsWith(bracket string, doc []byte) bool {
	return bytes.HasPrefix(bytes.TrimLeft(doc, " \t\r\n"), []byte(bracket)) && json.Valid(doc)
}
