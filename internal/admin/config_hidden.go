package admin

import (
	"context"
	"reflect"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/restapi"
)

// hiddenCheckTimeout limits the delay of an edit by a member that is down.
const hiddenCheckTimeout = 3 * time.Second

// checkHidden returns a warning for each member on which a changed setting of doc would have no effect. raw is doc in
// JSON. A member that does not respond reports such a setting later, as a problem.
func (c *Client) checkHidden(
	ctx context.Context, state *cluster.State, doc map[string]any, raw []byte,
) (all []problem.Problem) {
	before, _ := ParseConfig(state.Config.Raw) // an invalid configuration has no settings
	if reflect.DeepEqual(before["postgresql"], doc["postgresql"]) {
		return nil
	}
	results := parallel.Map(state.Members, func(m cluster.Member) restapi.ParameterCheck {
		result, _ := c.checkOn(ctx, hiddenCheckTimeout, m, restapi.ParameterCheck{Config: raw}) // it then has no findings
		return result
	})
	for i, m := range state.Members {
		for _, h := range results[i].Hidden {
			all = append(all, problem.New(problem.SettingOverridden, "%s: hidden on %s by %s", h.Path, m.Name, h.By).
				WithRemedy("%s", h.Remedy))
		}
	}
	return all
}
