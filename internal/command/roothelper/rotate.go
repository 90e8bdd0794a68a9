package roothelper

import (
	"errors"
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/pooler"
	"github.com/pgha/pgha/internal/feature/tokenrotation"
	"github.com/pgha/pgha/internal/hostfile"
)

// rotateFiles applies a step to the host, and writes the files that it changes. Check rehearses a whole rotation.
func rotateFiles(configFile string, r tokenrotation.Request) error {
	dir := hostdir.Of(configFile)
	h, err := dir.LoadServer(tokenrotation.ManualHint)
	if err != nil {
		return err
	}
	unlock, err := dir.LockUnchanged()
	if err != nil {
		return err
	}
	defer unlock()
	before, err := hostdir.Files(h)
	if err != nil {
		return err
	}
	if err := rotateSecrets(h, r); err != nil {
		return err
	}
	after, err := hostdir.Files(h)
	if err != nil {
		return err
	}
	changed := slices.DeleteFunc(after, func(f hostfile.File) bool { return slices.Contains(before, f) })
	updates, err := hostdir.Updates(h, changed)
	if err != nil {
		return err
	}
	if r.Step == tokenrotation.Check {
		return checkRotation(h, updates)
	}
	if err := dir.Announce(updates); err != nil {
		return err
	}
	for _, u := range updates {
		if err := u.Write(); err != nil {
			return err
		}
	}
	if r.Step == tokenrotation.Files { // the rotation has replaced every file that an earlier one may have written
		h.Pending = nil
	}
	return dir.Save(h)
}

// rotateSecrets changes the secrets of the host for a step.
func rotateSecrets(h *hostfile.Host, r tokenrotation.Request) error {
	if r.Step == tokenrotation.Check {
		return h.UseSecret(hostfile.NewSecret())
	}
	others := slices.DeleteFunc(slices.Clone(h.Secrets), func(s string) bool { return s == r.Secret })
	trusted := len(others) < len(h.Secrets)
	issues := h.Secrets[0] == r.Secret
	switch {
	case !hostfile.IsSecret(r.Secret):
		return errors.New("the secret does not have the form of a token")
	case r.Step == tokenrotation.Trust && !issues:
		h.Secrets = append(others, r.Secret)
	case r.Step == tokenrotation.Issue && trusted:
		if !issues && !slices.Contains(h.Former, h.Secrets[0]) {
			h.Former = append(h.Former, h.Secrets[0])
		}
		h.Secrets = append([]string{r.Secret}, others...)
	case r.Step == tokenrotation.Drop && issues:
		h.Secrets = []string{r.Secret}
	case r.Step == tokenrotation.Files && issues && len(others) == 0:
		return h.DerivePasswords(r.Secret)
	default:
		return errors.New("the step does not follow the previous one")
	}
	return nil
}

// checkRotation refuses a rotation that would discard an edit, keep an old password, or lock the poolers' clients out.
func checkRotation(h *hostfile.Host, updates []hostdir.Update) error {
	for _, u := range updates {
		if err := u.CheckEdit(h, false); err != nil {
			return err
		}
	}
	c, err := hostdir.LoadConfig(h)
	if err != nil {
		return err
	}
	for _, a := range tokenrotation.Accounts(c) {
		if a.Password != h.Password(a.Label) {
			return errhint.With(fmt.Errorf("%s sets the password of %s", config.LocalFile(h.ConfigFile), a.Name),
				"remove it there, and use pghactl rotate-password")
		}
	}
	for _, unit := range []string{"pgha-pooler", "pgha-pooler-read"} {
		if pooler.IgnoresPasswordFile("/run/"+unit, h.Path("pooler/password")) {
			return errhint.With(fmt.Errorf("the running %s would not load a new password", unit),
				"on that host, run: systemctl restart pgha-pooler pgha-pooler-read")
		}
	}
	return nil
}
