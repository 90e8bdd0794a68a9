package setup

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/tokenrotation"
	"github.com/pgha/pgha/internal/profile"
)

// rotatableHost writes the files of a new host into a temporary directory.
func rotatableHost(t *testing.T) *plan {
	t.Helper()
	p := newHost(t, func(*Options) {})
	writeFiles(t, p)
	return p
}

func (p *plan) helperStep(step tokenrotation.Step, secret string) error {
	return rotateFiles(p.configFile, tokenrotation.Request{Step: step, Secret: secret})
}

func TestRotateFiles_CompletesAfterAnyInterruption(t *testing.T) {
	steps := []tokenrotation.Step{
		tokenrotation.Check, tokenrotation.Trust, tokenrotation.Issue, tokenrotation.Drop, tokenrotation.Files,
	}
	for done := range len(steps) + 1 {
		p, abandoned, next := rotatableHost(t), newSecret(), newSecret()
		for i, step := range slices.Concat(steps[:done], steps) {
			secret := next
			if i < done {
				secret = abandoned
			}
			if err := errors.Join(p.helperStep(step, secret), p.helperStep(step, secret)); err != nil {
				t.Fatalf("after %d steps: %s: %v", done, step, err)
			}
		}
		secrets, former := readTestFile(p.path("cluster.secret")), readTestFile(p.path("cluster.secret.former"))
		if secrets != next+"\n" || !strings.HasPrefix(former, p.Secrets[0]+"\n") {
			t.Errorf("after %d steps: secrets %q, former ones %q", done, secrets, former)
		}
		if n, warning := repairHost(t, p, false); n != 0 || warning != "" {
			t.Errorf("after %d steps: init finds %d changes: %s", done, n, warning)
		}
		for _, account := range []string{"superuser", "replication", "restapi"} {
			if !strings.Contains(readTestFile(p.configFile), profile.Password(next, account)) {
				t.Errorf("after %d steps: the configuration lacks the new password of %s", done, account)
			}
		}
		if strings.Contains(readTestFile(p.configFile), p.AdminVerifier) {
			t.Errorf("after %d steps: a bootstrap would set the old password of admin", done)
		}
	}
}

func TestRotateFiles_RefusesWithoutChange(t *testing.T) {
	p, next := rotatableHost(t), newSecret()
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
	for path, want := range map[string]string{p.configFile: "was edited", config.LocalFile(p.configFile): "sets the password"} {
		before := readTestFile(path)
		writeTestFile(t, path, "restapi: {authentication: {password: mine}}\n")
		if err := p.helperStep(tokenrotation.Check, ""); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", path, err, want)
		}
		writeTestFile(t, path, before)
	}
	if readTestFile(p.path("cluster.secret")) != p.Secrets[0]+"\n" {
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
