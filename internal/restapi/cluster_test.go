package restapi

import (
	"net/http"
	"testing"

	"github.com/pgha/pgha/internal/api"
)

// watchingNode has a watched cluster, and a store that fails each read.
type watchingNode struct {
	*fakeNode
	current bool
}

func (n watchingNode) WatchedCluster() (api.ClusterView, bool) { return api.ClusterView{}, n.current }

func TestGetCluster_OnlyAddressesComeFromWatch(t *testing.T) {
	for _, tt := range []struct {
		target  string
		current bool
		code    int
	}{
		{"/cluster?" + api.AddressesQuery, true, http.StatusOK},
		{"/cluster?" + api.AddressesQuery, false, http.StatusServiceUnavailable},
		{"/cluster", true, http.StatusServiceUnavailable},
	} {
		s := newTestServer(t, watchingNode{newFakeNode(nil), tt.current}, nil)
		if got := doRequest(s, http.MethodGet, tt.target, "").Code; got != tt.code {
			t.Errorf("%s with a current watch %t: got %d, want %d", tt.target, tt.current, got, tt.code)
		}
	}
}
