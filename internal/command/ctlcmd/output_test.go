package ctlcmd

import (
	"bytes"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/feature/doctor"
	"github.com/pgha/pgha/internal/feature/drill"
	"github.com/pgha/pgha/internal/feature/notify"
)

// jsonNames collects the field names of a documented type.
func jsonNames(t reflect.Type, into map[string]bool) {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice || t.Kind() == reflect.Map {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct {
		return
	}
	for field := range t.Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		if field.Anonymous {
			jsonNames(field.Type, into)
		}
		if name == "" || name == "-" || into[t.Name()+"."+name] {
			continue
		}
		into[t.Name()+"."+name] = true
		jsonNames(field.Type, into)
	}
}

func TestOutput_AllFieldsDocumented(t *testing.T) {
	text, err := os.ReadFile("../../../docs/reference/pghactl-output.md")
	if err != nil {
		t.Fatal(err)
	}
	names := map[string]bool{}
	for _, v := range []any{
		cluster.View{},
		cluster.Report{},
		admin.HistoryEntry{},
		history.RoleChange{},
		history.Interruption{},
		admin.SwitchoverResult{},
		admin.MemberResult{},
		admin.PauseResult{},
		admin.PromoteResult{},
		admin.DemoteResult{},
		admin.SiteSwitchoverResult{},
		admin.RemoveResult{},
		doctor.Report{},
		drill.Result{},
		notify.TestResult{},
		editResult{},
		versionResult{},
		endpoint{},
	} {
		jsonNames(reflect.TypeOf(v), names)
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		_, field, _ := strings.Cut(name, ".")
		if !strings.Contains(string(text), "`"+field+"`") {
			t.Errorf("pghactl-output.md does not mention %s", name)
		}
	}
}

func TestEncode_QuotesYAML11Booleans(t *testing.T) {
	var b bytes.Buffer
	if err := encode(&b, formatYAML,
		map[string]any{"a": "off", "b": "No", "c": "plain", "d": "12", "e": true}); err != nil {
		t.Fatal(err)
	}
	want := "a: \"off\"\nb: \"No\"\nc: plain\nd: \"12\"\ne: true\n"
	if b.String() != want {
		t.Errorf("got\n%s\nwant\n%s", b.String(), want)
	}
}

func TestMebibytes_RoundsToNearest(t *testing.T) {
	for lag, want := range map[uint64]uint64{0: 0, 1<<19 - 1: 0, 1 << 19: 1, 1 << 20: 1, 3<<20 + 1<<19: 4} {
		if got := mebibytes(&lag); got != want {
			t.Errorf("%d bytes: got %v, want %d", lag, got, want)
		}
	}
	if mebibytes(nil) != nil {
		t.Error("unknown lag is not empty")
	}
}
