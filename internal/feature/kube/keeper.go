package kube

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/pgha/pgha/internal/base/fsutil"
)

// copiesAnnotation on a member's claim maps the name of each Secret to the resource version of that member's copy, as
// JSON. It lasts as long as the data, and no manifest contains it, so it distinguishes a lost Secret from a new one.
const copiesAnnotation = "pgha/secret-copies"

// keepInterval is how often a running member reads the Secrets.
const keepInterval = 10 * time.Second

// ErrSecretLost means that a Secret of an existing cluster is missing or incomplete, and this member cannot restore it.
var ErrSecretLost = errors.New("refusing to generate new secrets for an existing cluster")

// Keeper creates the Secrets of a SecretPlan, keeps a copy of them on the member's volume, and restores them from it.
// The chart does not render these Secrets, because replacing the rendered objects would empty them.
type Keeper struct {
	api                *Client
	planFile, copyFile string
	log                func(message string)

	busy     *semaphore.Weighted // guards the fields below
	copies   map[string]secretCopy
	recorded bool // the file and the claim's annotation match copies
}

type secretCopy struct {
	Version uint64            `json:"version"`
	Data    map[string][]byte `json:"data"`
}

// newestCopy is the member's claim with the newest copy of a Secret.
type newestCopy struct {
	claim   string
	version uint64
}

// KeepSecrets returns a Keeper for the SecretPlan in planFile. From then on, c's gateway reads Secrets through it.
func (c *Client) KeepSecrets(planFile, copyFile string, log func(message string)) *Keeper {
	c.keeper = &Keeper{api: c, planFile: planFile, copyFile: copyFile, log: log, busy: semaphore.NewWeighted(1)}
	return c.keeper
}

// Prepare completes the Secrets without which a member cannot start, and generates them for a new cluster. hasData is
// set if an agent has run on the volume before. With concurrent callers, the first write wins. Prepare must return
// before the Keeper is used otherwise.
func (k *Keeper) Prepare(ctx context.Context, hasData bool) error {
	plan, err := readSecretPlan(k.planFile)
	if err != nil {
		return err
	}
	for _, name := range plan.memberSecrets() {
		generate := func(data map[string][]byte) error { return k.generate(ctx, plan, name, data, hasData) }
		if _, err := k.reconcile(ctx, plan, name, generate); err != nil {
			return err
		}
	}
	if err := k.record(ctx, plan); err != nil { // a full volume must not keep the member from starting
		k.log(err.Error())
	}
	return nil
}

// Run keeps all Secrets and their copies complete until ctx is canceled.
func (k *Keeper) Run(ctx context.Context) {
	for last := ""; ; {
		err := k.keep(ctx)
		if text := fmt.Sprint(err); text != last && ctx.Err() == nil {
			if last = text; errors.Is(err, ErrSecretLost) {
				k.Report(ctx, text)
			} else if err != nil {
				k.log(text)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(keepInterval):
		}
	}
}

// Report logs a message and publishes it as an Event of the pod.
func (k *Keeper) Report(ctx context.Context, message string) {
	k.log(message)
	if err := k.api.CreateEvent(ctx, k.api.pod, message); err != nil {
		k.log(err.Error())
	}
}

func (k *Keeper) keep(ctx context.Context) error {
	plan, err := readSecretPlan(k.planFile)
	if err != nil {
		return err
	}
	if err := k.busy.Acquire(ctx, 1); err != nil {
		return err
	}
	defer k.busy.Release(1)
	var errs []error
	for _, name := range plan.names() {
		_, err := k.reconcile(ctx, plan, name, nil)
		errs = append(errs, err)
	}
	return errors.Join(append(errs, k.record(ctx, plan))...)
}

// read returns a Secret. One that is in the plan is restored and copied first, so the agent never mistakes a lost
// password for one that has yet to be generated.
func (k *Keeper) read(ctx context.Context, name string) (secret, error) {
	plan, err := readSecretPlan(k.planFile)
	if err != nil {
		return secret{}, err
	}
	if !slices.Contains(plan.names(), name) {
		return k.api.getSecret(ctx, name)
	}
	if err := k.busy.Acquire(ctx, 1); err != nil {
		return secret{}, err
	}
	defer k.busy.Release(1)
	s, err := k.reconcile(ctx, plan, name, nil)
	_ = k.record(ctx, plan) // Run retries and logs
	return s, err
}

// reconcile brings one Secret and the copy in memory up to date. generate may be nil.
func (k *Keeper) reconcile(
	ctx context.Context, plan *SecretPlan, name string, generate func(map[string][]byte) error,
) (secret, error) {
	k.load()
	for {
		s, err := k.complete(ctx, plan, name, generate)
		if isStatus(err, http.StatusConflict) {
			continue
		}
		version, _ := strconv.ParseUint(s.Metadata.ResourceVersion, 10, 64) // if it is opaque, all copies rank equally
		old := k.copies[name]
		if err == nil && len(plan.missing(name, s.Data)) == 0 && (version != old.Version || !sameData(s.Data, old.Data)) {
			k.copies[name], k.recorded = secretCopy{version, s.Data}, false
		}
		return s, err
	}
}

// complete creates a Secret and fills in its missing keys. It fails with the status 409 after a concurrent write.
func (k *Keeper) complete(
	ctx context.Context, plan *SecretPlan, name string, generate func(map[string][]byte) error,
) (secret, error) {
	s, newest, err := k.inspect(ctx, plan, name)
	if err != nil {
		return s, err
	}
	data := map[string][]byte{}
	maps.Copy(data, s.Data)
	restored := false
	if missing := plan.missing(name, data); len(missing) > 0 {
		own, found := k.copies[name]
		if newest.claim != "" && (!found || own.Version < newest.version) {
			return s, fmt.Errorf("%w: Secret %s has no key %s, and the current copy is on the volume %s; "+
				"start that member, or create the Secret with the previous values", ErrSecretLost, name, missing[0], newest.claim)
		}
		fillMissing(data, own.Data)
		restored = found
	}
	if generate != nil {
		if err := generate(data); err != nil {
			return s, err
		}
	}
	if s, err = k.api.writeSecret(ctx, s, plan.metadata(name), data); err == nil && restored {
		k.Report(ctx, fmt.Sprintf("Secret %s was missing or incomplete; restored it from this member's copy", name))
	}
	return s, err
}

// inspect returns a Secret, which is empty if it does not exist. If keys are missing, it also finds the newest copy.
func (k *Keeper) inspect(ctx context.Context, plan *SecretPlan, name string) (s secret, newest newestCopy, err error) {
	get := func() (secret, error) {
		s, err := k.api.getSecret(ctx, name)
		if isStatus(err, http.StatusNotFound) {
			return secret{}, nil
		} else if err != nil {
			return s, err
		}
		return s, plan.checkOwner(name, s)
	}
	if s, err = get(); err != nil || len(plan.missing(name, s.Data)) == 0 {
		return s, newest, err
	}
	for _, member := range plan.Members {
		claim := plan.ClaimTemplate + "-" + member
		versions, err := k.api.copyVersions(ctx, claim)
		if err != nil {
			return s, newest, err
		}
		if version, found := versions[name]; found && version >= newest.version {
			newest = newestCopy{claim, version}
		}
	}
	s, err = get() // another member may have filled the Secret and annotated its claim since the first request
	return s, newest, err
}

// load reads the copies from the volume, once.
func (k *Keeper) load() {
	if k.copies != nil {
		return
	}
	var saved map[string]secretCopy
	text, err := fsutil.ReadSmall(k.copyFile, fsutil.SmallFileMax)
	if err == nil {
		err = json.Unmarshal(text, &saved)
	}
	if k.copies = map[string]secretCopy{}; err == nil {
		maps.Copy(k.copies, saved)
	} else if !errors.Is(err, fs.ErrNotExist) {
		k.log(fmt.Sprintf("could not read the copy of the Secrets in %s: %v", k.copyFile, err))
	}
}

// record writes the copies to the volume and their versions to its claim. It drops those that are not in the plan.
func (k *Keeper) record(ctx context.Context, plan *SecretPlan) error {
	names, before := plan.names(), len(k.copies)
	maps.DeleteFunc(k.copies, func(name string, _ secretCopy) bool { return !slices.Contains(names, name) })
	if k.recorded && len(k.copies) == before {
		return nil
	}
	text, err := json.Marshal(k.copies)
	if err == nil {
		err = fsutil.ReplaceIfChanged(k.copyFile, text, (*os.File).Sync)
	}
	if err == nil {
		err = fsutil.Sync(filepath.Dir(k.copyFile))
	}
	if err != nil {
		err = fmt.Errorf("could not save the copy of the Secrets in %s: %w", k.copyFile, withoutPath(err))
	}
	err = errors.Join(err, k.annotate(ctx, plan))
	k.recorded = err == nil
	return err
}

// withoutPath drops the name of a temporary file, which would make each repetition of an error a new one.
func withoutPath(err error) error {
	if failure, ok := errors.AsType[*fs.PathError](err); ok {
		return failure.Err
	}
	return err
}

// annotate keeps the version of a copy that the volume has lost, because the Secret is still not a new one.
func (k *Keeper) annotate(ctx context.Context, plan *SecretPlan) error {
	claim := plan.ClaimTemplate + "-" + k.api.pod
	versions, err := k.api.copyVersions(ctx, claim)
	if err != nil {
		return err
	}
	maps.DeleteFunc(versions, func(name string, _ uint64) bool { return !slices.Contains(plan.names(), name) })
	for name, c := range k.copies {
		versions[name] = c.Version
	}
	text, err := json.Marshal(versions)
	if err == nil {
		patch := map[string]any{"metadata": map[string]any{"annotations": map[string]string{copiesAnnotation: string(text)}}}
		err = k.api.call(ctx, http.MethodPatch, claimsPath, claim, contentMergePatch, patch, nil)
	}
	if err != nil {
		return fmt.Errorf("could not annotate PersistentVolumeClaim %s: %w", claim, err)
	}
	return nil
}

// copyVersions returns the value of copiesAnnotation, which is empty if the claim does not exist.
func (c *Client) copyVersions(ctx context.Context, name string) (map[string]uint64, error) {
	versions := map[string]uint64{}
	claim, err := c.getClaim(ctx, name)
	if err != nil && !isStatus(err, http.StatusNotFound) {
		return nil, err
	}
	if text := claim.Metadata.Annotations[copiesAnnotation]; text != "" {
		if err := json.Unmarshal([]byte(text), &versions); err != nil || versions == nil {
			return nil, fmt.Errorf("could not parse the annotation %s of PersistentVolumeClaim %s; remove it", copiesAnnotation, name)
		}
	}
	return versions, nil
}
