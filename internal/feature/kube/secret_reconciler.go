package kube

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/feature"
)

// originAnnotation holds a random ID on a Secret that a member generated for a new cluster. Editing the Secret keeps
// the ID, and a Secret that was restored or created by hand has none.
const originAnnotation = "pgha/origin"

// secretInterval is how often a running member reads the Secrets.
const secretInterval = 10 * time.Second

// ErrSecretLost means that a Secret of an existing cluster is missing, incomplete or generated again, and this member
// cannot restore it.
var ErrSecretLost = errors.New("refusing to replace the secrets of an existing cluster")

// SecretReconciler creates the Secrets of a SecretPlan, keeps a copy of them on the member's volume, and restores
// them from it. The chart does not render these Secrets, because replacing the rendered objects would empty them.
type SecretReconciler struct {
	api                *Client
	planFile, copyFile string
	log                func(message string)

	busy     *semaphore.Weighted // guards the fields below
	copies   map[string]secretCopy
	recorded bool // the file and the claim's annotation match copies
}

// newestCopy describes the newest version of a Secret that any member has seen.
type newestCopy struct {
	known   bool // a member has seen the Secret
	version uint64
	claim   string // of another member that has saved this version, if any
}

// ReconcileSecrets returns a SecretReconciler for the SecretPlan in planFile. From then on, c's gateway reads
// Secrets through it.
func (c *Client) ReconcileSecrets(planFile, copyFile string, log func(message string)) *SecretReconciler {
	c.reconciler = &SecretReconciler{
		api: c, planFile: planFile, copyFile: copyFile, log: log, busy: semaphore.NewWeighted(1),
	}
	return c.reconciler
}

// Prepare completes the Secrets without which a member cannot start, and generates them for a new cluster. hasData is
// set if an agent has run on the volume before. With concurrent callers, the first write wins. Prepare must return
// before the SecretReconciler is used otherwise.
func (k *SecretReconciler) Prepare(ctx context.Context, hasData bool) error {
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
func (k *SecretReconciler) Run(ctx context.Context) {
	var last feature.LastError
	for ok := true; ok; ok = wait.Sleep(ctx, secretInterval) {
		switch err := k.keep(ctx); {
		case !last.Record(err) || ctx.Err() != nil:
		case errors.Is(err, ErrSecretLost):
			k.Report(ctx, err.Error())
		default:
			k.log(err.Error())
		}
	}
}

// Report logs a message and publishes it as an Event of the pod.
func (k *SecretReconciler) Report(ctx context.Context, message string) {
	k.log(message)
	if err := k.api.CreateEvent(ctx, k.api.pod, message); err != nil {
		k.log(err.Error())
	}
}

func (k *SecretReconciler) keep(ctx context.Context) error {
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
func (k *SecretReconciler) read(ctx context.Context, name string) (secret, error) {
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
func (k *SecretReconciler) reconcile(
	ctx context.Context, plan *SecretPlan, name string, generate func(map[string][]byte) error,
) (secret, error) {
	if err := k.load(ctx, plan); err != nil {
		return secret{}, err
	}
	for {
		s, err := k.complete(ctx, plan, name, generate)
		if isStatus(err, http.StatusConflict) {
			continue
		}
		if err == nil && len(plan.missing(name, s.Data)) == 0 {
			k.remember(name, s, plan.copied(name, s.Data))
		}
		return s, err
	}
}

// remember makes data, which is from the Secret s, the copy in memory.
func (k *SecretReconciler) remember(name string, s secret, data map[string][]byte) {
	c, origin := k.copies[name], s.Metadata.Annotations[originAnnotation]
	version, _ := strconv.ParseUint(s.Metadata.ResourceVersion, 10, 64) // if it is opaque, all copies rank equally
	if !c.trusted || c.Origin != origin || !sameData(c.Data, data) {
		c, k.recorded = secretCopy{Salt: rand.Text(), Origin: origin, Data: data, trusted: true}, false
	}
	if c.version != version {
		c.version, k.recorded = version, false
	}
	k.copies[name] = c
}

// complete creates a Secret and fills in its missing keys. It fails with the status 409 after a concurrent write.
func (k *SecretReconciler) complete(
	ctx context.Context, plan *SecretPlan, name string, generate func(map[string][]byte) error,
) (secret, error) {
	s, newest, err := k.inspect(ctx, plan, name)
	if err != nil {
		return s, err
	}
	own, data := k.copies[name], map[string][]byte{}
	if err := own.checkOrigin(name, s.Metadata.Annotations[originAnnotation], plan.copied(name, s.Data)); err != nil {
		return s, err
	}
	maps.Copy(data, s.Data)
	if name == plan.ClusterSecret && slices.Equal(plan.missing(name, data), []string{keyCA}) {
		if err := completeClusterSecret(data); err != nil {
			return s, err
		}
	}
	restored, origin := false, ""
	switch missing := plan.missing(name, data); {
	case len(missing) == 0:
	case own.trusted && own.version >= newest.version:
		fillMissing(data, own.Data)
		restored = true
	case newest.known:
		return s, lostError(name, missing[0], newest.claim, plan.Roles[name] != "")
	case generate != nil:
		origin = rand.Text()
	}
	if generate != nil {
		if err := generate(data); err != nil {
			return s, err
		}
	}
	s, err = k.api.writeSecret(ctx, s, plan.metadata(name), data, origin)
	if err == nil && restored {
		k.Report(ctx, fmt.Sprintf("Secret %s was missing or incomplete; restored it from this member's copy", name))
	}
	return s, err
}

// lostError explains how to get a Secret's key back. claim is the volume with the current copy, if there is one.
func lostError(name, key, claim string, ofRole bool) error {
	remedy := "no volume has a verified copy of its current values; create the Secret with the previous values"
	if claim != "" {
		remedy = "the current copy is on the volume " + claim +
			"; start that member, or create the Secret with the previous values"
	}
	if ofRole {
		remedy += "; to give the role a new password instead, as after declaring a removed role again, " +
			"create the Secret with only the key password"
	}
	return fmt.Errorf("%w: Secret %s has no key %s, and %s", ErrSecretLost, name, key, remedy)
}

// inspect returns a Secret, which is empty if it does not exist. If keys are missing, it also finds the newest copy.
func (k *SecretReconciler) inspect(
	ctx context.Context, plan *SecretPlan, name string,
) (s secret, newest newestCopy, err error) {
	get := func() (secret, error) {
		s, err := k.api.getSecret(ctx, name)
		if isStatus(err, http.StatusNotFound) {
			return secret{}, nil
		} else if err != nil {
			return s, err
		}
		return s, plan.checkOwner(name, s)
	}
	s, err = get()
	if err != nil || len(plan.missing(name, s.Data)) == 0 {
		return s, newest, err
	}
	for _, member := range plan.Members {
		claim := plan.ClaimTemplate + "-" + member
		records, err := k.api.copyRecords(ctx, claim)
		if err != nil {
			return s, newest, err
		}
		r, found := records[name]
		if found && (!newest.known || r.Version > newest.version) {
			newest = newestCopy{known: true, version: r.Version}
		}
		if r.Hash != "" && r.Version == newest.version && member != k.api.pod {
			newest.claim = claim
		}
	}
	s, err = get() // another member may have filled the Secret and annotated its claim since the first request
	return s, newest, err
}
