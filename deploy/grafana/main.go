// Command grafana writes pgha's Grafana dashboards to the directory dashboards. Run it with `make gen`.
//
// It is a separate module, so that Grafana's SDK does not become a dependency of pgha.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"

	"github.com/grafana/grafana-foundation-sdk/go/cog"
	"github.com/grafana/grafana-foundation-sdk/go/common"
	"github.com/grafana/grafana-foundation-sdk/go/dashboard"
	"github.com/grafana/grafana-foundation-sdk/go/prometheus"
	"github.com/grafana/grafana-foundation-sdk/go/stat"
	"github.com/grafana/grafana-foundation-sdk/go/statetimeline"
	"github.com/grafana/grafana-foundation-sdk/go/timeseries"
)

const directory = "dashboards"

func main() {
	files, err := generate()
	if err != nil {
		log.Fatal(err)
	}
	for name, content := range files {
		if err := os.WriteFile(filepath.Join(directory, name), content, 0o644); err != nil {
			log.Fatal(err)
		}
	}
}

// generate returns the JSON of each dashboard by file name.
func generate() (map[string][]byte, error) {
	files := map[string][]byte{}
	for _, builder := range []*dashboard.DashboardBuilder{
		clusterDashboard(), postgresDashboard(), backupDashboard(), proxyDashboard(), podDashboard(),
	} {
		d, err := builder.Build()
		if err != nil {
			return nil, fmt.Errorf("could not build a dashboard: %w", err)
		}
		for i, p := range d.Panels {
			if p.Panel == nil {
				d.Panels[i].RowPanel.Id = uint32(i + 1)
			} else {
				p.Panel.Id = new(uint32(i + 1))
			}
		}
		content, err := json.MarshalIndent(d, "", " ")
		if err != nil {
			return nil, fmt.Errorf("could not encode the dashboard %s: %w", *d.Uid, err)
		}
		files[*d.Uid+".json"] = append(content, '\n')
	}
	return files, nil
}

func datasource() common.DataSourceRef {
	return common.DataSourceRef{Type: new("prometheus"), Uid: new("${datasource}")}
}

// newDashboard returns an empty dashboard with a choice of data source and cluster. It uses the classic schema, which
// the SDK marks as deprecated, because Grafana before version 12 reads no other.
func newDashboard(uid, title, period string) *dashboard.DashboardBuilder {
	tags := []string{"pgha"}
	return dashboard.NewDashboardBuilder("pgha / "+title).Uid("pgha-"+uid).Tags(tags).
		Time("now-"+period, "now").Refresh("30s").Tooltip(dashboard.DashboardCursorSyncCrosshair).
		Link(dashboard.NewDashboardLinkBuilder("pgha").Type(dashboard.DashboardLinkTypeDashboards).Tags(tags).IncludeVars(true)).
		WithVariable(dashboard.NewDatasourceVariableBuilder("datasource").Label("Data source").Type("prometheus")).
		WithVariable(dashboard.NewQueryVariableBuilder("scope").Label("Cluster").Datasource(datasource()).
			Query(dashboard.StringOrMap{String: new(`label_values(up{job="pgha"}, scope)`)}).
			Refresh(dashboard.VariableRefreshOnTimeRangeChanged).Sort(dashboard.VariableSortAlphabeticalAsc))
}

func row(title string) *dashboard.RowBuilder { return dashboard.NewRowBuilder(title) }

// query returns a target. In expr, AGENT, POSTGRES, HAPROXY and PGBOUNCER stand for the matchers of that job in the
// selected cluster, and RATE for Grafana's rate interval.
func query(legend, expr string) *prometheus.DataqueryBuilder {
	job := func(name string) string { return `job="` + name + `", scope="$scope"` }
	expr = strings.NewReplacer(
		"AGENT", job("pgha"), "POSTGRES", job("pgha-postgres"), "HAPROXY", job("pgha-haproxy"),
		"PGBOUNCER", job("pgha-pgbouncer"), "RATE", "$__rate_interval",
	).Replace(expr)
	return prometheus.NewDataqueryBuilder().Datasource(datasource()).Expr(expr).LegendFormat(legend)
}

// steps returns thresholds that are green below the first limit, and then orange and red. A single limit is red.
func steps(limits ...float64) *dashboard.ThresholdsConfigBuilder {
	out, colors := []dashboard.Threshold{{Color: "green"}}, []string{"orange", "red"}[2-len(limits):]
	for i, limit := range limits {
		out = append(out, dashboard.Threshold{Value: new(limit), Color: colors[i]})
	}
	return dashboard.NewThresholdsConfigBuilder().Mode(dashboard.ThresholdsModeAbsolute).Steps(out)
}

// graph returns a time series panel that is a third of the page wide.
func graph(title, unit string, queries ...*prometheus.DataqueryBuilder) *timeseries.PanelBuilder {
	p := timeseries.NewPanelBuilder().Title(title).Datasource(datasource()).Unit(unit).Span(8).Height(8).
		Min(0).FillOpacity(8).ShowPoints(common.VisibilityModeNever).
		Legend(common.NewVizLegendOptionsBuilder().ShowLegend(true).DisplayMode(common.LegendDisplayModeList).
			Placement(common.LegendPlacementBottom)).
		Tooltip(common.NewVizTooltipOptionsBuilder().Mode(common.TooltipDisplayModeMulti).Sort(common.SortOrderDescending))
	for i, q := range queries {
		p.WithTarget(q.RefId(string(rune('A' + i))))
	}
	return p
}

// withLimits draws the thresholds of the alerts as dashed lines.
func withLimits(p *timeseries.PanelBuilder, limits ...float64) *timeseries.PanelBuilder {
	return p.Thresholds(steps(limits...)).
		ThresholdsStyle(common.NewGraphThresholdsStyleConfigBuilder().Mode(common.GraphThresholdsStyleModeDashed))
}

// number returns a panel with one current value that is a sixth of the page wide.
func number(title, unit, expr string, limits ...float64) *stat.PanelBuilder {
	return numbers(title, unit, query("", expr), limits...)
}

// numbers is like number, but shows one value for each series of q.
func numbers(title, unit string, q *prometheus.DataqueryBuilder, limits ...float64) *stat.PanelBuilder {
	return stat.NewPanelBuilder().Title(title).Datasource(datasource()).Unit(unit).Span(4).Height(4).
		WithTarget(q.RefId("A").Instant()).GraphMode(common.BigValueGraphModeNone).
		ColorMode(common.BigValueColorModeValue).Orientation(common.VizOrientationAuto).Thresholds(steps(limits...)).
		ReduceOptions(common.NewReduceDataOptionsBuilder().Calcs([]string{"lastNotNull"}))
}

// state is the text and color of one value in a timeline.
type state struct{ text, color string }

// timeline returns a panel as wide as the page that shows the value i of each series as states[i].
func timeline(title string, q *prometheus.DataqueryBuilder, states ...state) cog.Builder[dashboard.Panel] {
	values := dashboard.ValueMap{Type: dashboard.MappingTypeValueToText, Options: map[string]dashboard.ValueMappingResult{}}
	for i, s := range states {
		values.Options[fmt.Sprint(i)] = dashboard.ValueMappingResult{Text: new(s.text), Color: new(s.color)}
	}
	return statetimeline.NewPanelBuilder().Title(title).Datasource(datasource()).Span(24).Height(6).
		WithTarget(q.RefId("A")).Mappings([]dashboard.ValueMapping{{ValueMap: &values}}).
		ColorScheme(dashboard.NewFieldColorBuilder().Mode(dashboard.FieldColorModeIdFixed)).
		Tooltip(common.NewVizTooltipOptionsBuilder().Mode(common.TooltipDisplayModeSingle).Sort(common.SortOrderNone)).
		ShowValue(common.VisibilityModeAuto).RowHeight(0.8)
}
