package etcd_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/dcstest"
)

// etcd applies the writes that exceed its quota but returns "no space". ErrUnavailable must still mean that the write
// had no effect.
func TestApply_FullStoreReportsTrueOutcome(t *testing.T) {
	t.Parallel()
	const writers, size = 16, 64 << 10
	var denied, unknown int
	for range 5 {
		th := &three{nodes: startCluster(t, 1, "--quota-backend-bytes=2097152")}
		th.proxies = append(th.proxies, dcstest.NewProxy(t, th.nodes[0].client))
		s := th.store(t, nil)
		errs := map[string]error{}
		for round := 0; len(errs) == 0; round++ {
			var mu sync.Mutex
			var all sync.WaitGroup
			for i := range writers {
				key := fmt.Sprintf("pgha/test-%d-%d", round, i)
				all.Go(func() {
					_, err := s.Apply(t.Context(), dcs.Txn{
						If:   []dcs.Cmp{{Key: key, Kind: dcs.CmpModRevision}},
						Then: []dcs.Op{{Key: key, Value: []byte(strings.Repeat("x", size))}},
					})
					if err != nil {
						mu.Lock()
						errs[key] = err
						mu.Unlock()
					}
				})
			}
			all.Wait()
		}
		seen, err := s.Load(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		for key, err := range errs {
			_, exists := seen.Get(key)
			switch {
			case errors.Is(err, dcs.ErrUnavailable):
				denied++
				if exists {
					t.Errorf("%s exists, but its write returned: %v", key, err)
				}
			case errors.Is(err, dcs.ErrUnknownOutcome):
				unknown++
				if !exists {
					t.Errorf("%s does not exist, which could have been determined: %v", key, err)
				}
			default:
				t.Errorf("%s: %v", key, err)
			}
		}
	}
	t.Logf("%d writes were not applied, %d were", denied, unknown)
}
