package backup

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/admin/backupclient"
)

func TestOverview_SlowListingOutlastsRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		w.listTime = 10 * time.Minute
		a := w.start("a")
		w.after(30*time.Minute, "full a 00:00")
		request := func() backupclient.Overview {
			ctx, cancel := context.WithTimeout(t.Context(), backupclient.ListTimeout+time.Second)
			defer cancel()
			return a.sharedOverview(ctx).(backupclient.Overview)
		}
		o := request()
		if !o.Pending || o.Repos[0].Error == "" {
			t.Errorf("got %+v, want a pending listing, with an error for clients that do not repeat the request", o)
		}
		for began := time.Now(); o.Pending && time.Since(began) < w.listTime; {
			o = request()
		}
		if r := o.Repos[0]; r.Error != "" || len(r.Window.Intervals) != 1 {
			t.Errorf("got %+v, want the recovery window", r)
		}

		w.with(func() { w.hangs = true })
		if o := request(); o.Pending || !strings.Contains(o.Repos[0].Error, "no response") {
			t.Errorf("got %+v from a repository that does not respond", o)
		}
	})
}
