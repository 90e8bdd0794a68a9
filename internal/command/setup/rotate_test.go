package setup

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin"
)

func TestCheckComplete(t *testing.T) {
	up := admin.MemberInfo{Role: "replica", Host: "10.0.0.1", Etcd: "voter", EtcdResponding: true}
	withoutEtcd := up
	withoutEtcd.EtcdResponding = false
	for want, members := range map[string][]admin.MemberInfo{
		"<nil>":                {up, up, up},
		"c-witness does not":   {up, up, {Name: "c-witness", Etcd: "voter"}},
		"two voters":           {up, up},
		"does not respond":     {up, up, withoutEtcd},
		"member gone does not": {up, up, up, {Name: "gone", State: "missing"}},
	} {
		if err := checkComplete(members); err == nil && want != "<nil>" || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestRetry_EndsWithLastError(t *testing.T) {
	if err := retry(t.Context(), 0, func(context.Context) error { return io.EOF }); !errors.Is(err, io.EOF) {
		t.Errorf("got %v", err)
	}
}

// The command has none of the flags that describe a host.
func TestRotateToken_ValidatesOnlyItsOwnFlags(t *testing.T) {
	if err := RotateToken(t.Context(), Options{Format: "xml"}, Console{}); err == nil || !strings.Contains(err.Error(), "xml") {
		t.Errorf("got %v", err)
	}
}
