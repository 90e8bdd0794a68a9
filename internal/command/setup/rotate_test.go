package setup

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/feature/tokenrotation"
)

// rotatableHost writes the files of a new host into a temporary directory.
func rotatableHost(t *testing.T) *plan {
	t.Helper()
	o := defaults()
	o.Config = filepath.Join(t.TempDir(), "pgha.yml")
	p, _ := load(t, o, testMachine(t, "db1", "10.0.0.1", "17"))
	if err := errors.Join(os.WriteFile(p.Config, p.configuration(), 0o600),
		os.WriteFile(p.SecretFile, []byte(p.token.String()+"\n"), 0o600)); err != nil {
		t.Fatal(err)
	}
	return p
}

func (p *plan) helperStep(step tokenrotation.Step, secret string) error {
	return basePlan(Options{Config: p.Config}).rotateFiles(tokenrotation.Request{Step: step, Secret: secret})
}

func TestRotateFiles_CompletesAfterAnyInterruption(t *testing.T) {
	steps := []tokenrotation.Step{
		tokenrotation.Check, tokenrotation.Trust, tokenrotation.Issue, tokenrotation.Drop, tokenrotation.Files,
	}
	for done := range len(steps) + 1 {
		p, abandoned, next := rotatableHost(t), newToken(), newToken()
		for i, step := range slices.Concat(steps[:done], steps) {
			secret := next.String()
			if i < done {
				secret = abandoned.String()
			}
			if err := errors.Join(p.helperStep(step, secret), p.helperStep(step, secret)); err != nil {
				t.Fatalf("after %d steps: %s: %v", done, step, err)
			}
		}
		now, err := existingPlan(Options{Config: p.Config})
		if err != nil {
			t.Fatal(err)
		}
		if now.secretText() != next.String()+"\n" || len(now.Former) == 0 || now.Former[0] != p.token.String() {
			t.Errorf("after %d steps: secrets %q, former ones %q", done, now.secretText(), now.Former)
		}
		for _, account := range []string{"superuser", "replication", "restapi"} {
			if !strings.Contains(string(now.existing), next.password(account)) {
				t.Errorf("after %d steps: the configuration lacks the new password of %s", done, account)
			}
		}
		if strings.Contains(string(now.existing), p.adminVerifier) {
			t.Errorf("after %d steps: a bootstrap would set the old password of admin", done)
		}
	}
}

func TestRotateFiles_RefusesWithoutChange(t *testing.T) {
	p, next := rotatableHost(t), newToken().String()
	for _, tt := range []struct {
		step         tokenrotation.Step
		secret, want string
	}{
		{tokenrotation.Trust, next + "\npost_bootstrap: id", "form of a token"},
		{tokenrotation.Issue, next, "does not follow"},
		{tokenrotation.Drop, next, "does not follow"},
		{tokenrotation.Files, next, "does not follow"},
	} {
		if err := p.helperStep(tt.step, tt.secret); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q", tt.step, err, tt.want)
		}
	}
	if p.secretText() != p.token.String()+"\n" {
		t.Error("the secret has changed")
	}
}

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
