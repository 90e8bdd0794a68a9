package gateway

import (
	"bytes"
	"cmp"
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
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/base/kubeapi"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

// originAnnotation holds a random ID on a Secret that a member generated for a new cluster. Editing the Secret keeps
// the ID, and a Secret that was restored or created by hand has none.
const originAnnotation = "pgha/origin"

// secretInterval is how often a running member reads the Secrets.
const secretInterval = 10 * time.Second

// errSecretLost means that a Secret of an existing cluster is missing, incomplete or generated again, and this member
// cannot restore it.
var errSecretLost = errors.New("refusing to replace the secrets of an existing cluster")

// secretReconciler creates the Secrets of a SecretPlan, keeps a copy of them on the member's volume, and restores
// them from it. The chart does not render these Secrets, because replacing the rendered objects would empty them.
type secretReconciler struct {
	api                *kubeclient.Client
	pod                string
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

// newSecretReconciler returns a secretReconciler for the named pod.
func newSecretReconciler(api *kubeclient.Client, pod string, o SecretOptions) *secretReconciler {
	return &secretReconciler{
		api: api, pod: pod, planFile: o.PlanFile, copyFile: o.CopyFile, log: o.Log, busy: semaphore.NewWeighted(1),
	}
}

// prepare completes the Secrets without which a member cannot start, and generates them for a new cluster. hasData is
// set if an agent has run on the volume before. With concurrent callers, the first write wins. prepare must return
// before the secretReconciler is used otherwise.
func (k *secretReconciler) prepare(ctx context.Context, hasData bool) error {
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

// run keeps all Secrets and their copies complete until ctx is canceled.
func (k *secretReconciler) run(ctx context.Context) {
	previous := ""
	for ok := true; ok; ok = wait.Sleep(ctx, secretInterval) {
		err := k.keep(ctx)
		if err == nil {
			previous = ""
			continue
		}
		if err.Error() == previous || ctx.Err() != nil {
			continue
		}
		previous = err.Error()
		if errors.Is(err, errSecretLost) {
			k.report(ctx, err.Error())
		} else {
			k.log(err.Error())
		}
	}
}

// report logs a message and publishes it as an Event of the pod.
func (k *secretReconciler) report(ctx context.Context, message string) {
	k.log(message)
	if err := k.api.CreateEvent(ctx, k.pod, kubeclient.ReasonProblem, message); err != nil {
		k.log(err.Error())
	}
}

func (k *secretReconciler) keep(ctx context.Context) error {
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
func (k *secretReconciler) read(ctx context.Context, name string) (kubeclient.Secret, error) {
	plan, err := readSecretPlan(k.planFile)
	if err != nil {
		return kubeclient.Secret{}, err
	}
	if !slices.Contains(plan.names(), name) {
		return k.api.GetSecret(ctx, name)
	}
	if err := k.busy.Acquire(ctx, 1); err != nil {
		return kubeclient.Secret{}, err
	}
	defer k.busy.Release(1)
	s, err := k.reconcile(ctx, plan, name, nil)
	_ = k.record(ctx, plan) // run retries and logs
	return s, err
}

// reconcile brings one Secret and the copy in memory up to date. generate may be nil.
func (k *secretReconciler) reconcile(
	ctx context.Context, plan *SecretPlan, name string, generate func(map[string][]byte) error,
) (kubeclient.Secret, error) {
	if err := k.load(ctx, plan); err != nil {
		return kubeclient.Secret{}, err
	}
	for {
		s, err := k.complete(ctx, plan, name, generate)
		if kubeapi.IsStatus(err, http.StatusConflict) {
			continue
		}
		if err == nil && len(plan.missing(name, s.Data)) == 0 {
			k.remember(name, s, plan.copied(name, s.Data))
		}
		return s, err
	}
}

// remember makes data, which is from the Secret s, the copy in memory.
func (k *secretReconciler) remember(name string, s kubeclient.Secret, data map[string][]byte) {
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
func (k *secretReconciler) complete(
	ctx context.Context, plan *SecretPlan, name string, generate func(map[string][]byte) error,
) (kubeclient.Secret, error) {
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
	s, err = k.writeSecret(ctx, s, plan.metadata(name), data, origin)
	if err == nil && restored {
		k.report(ctx, fmt.Sprintf("Secret %s was missing or incomplete; restored it from this member's copy", name))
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
	return fmt.Errorf("%w: Secret %s has no key %s, and %s", errSecretLost, name, key, remedy)
}

// inspect returns a Secret, which is empty if it does not exist. If keys are missing, it also finds the newest copy.
func (k *secretReconciler) inspect(
	ctx context.Context, plan *SecretPlan, name string,
) (s kubeclient.Secret, newest newestCopy, err error) {
	get := func() (kubeclient.Secret, error) {
		s, err := k.api.GetSecret(ctx, name)
		if kubeapi.IsStatus(err, http.StatusNotFound) {
			return kubeclient.Secret{}, nil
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
		records, err := k.copyRecords(ctx, claim)
		if err != nil {
			return s, newest, err
		}
		r, found := records[name]
		if found && (!newest.known || r.Version > newest.version) {
			newest = newestCopy{known: true, version: r.Version}
		}
		if r.Hash != "" && r.Version == newest.version && member != k.pod {
			newest.claim = claim
		}
	}
	s, err = get() // another member may have filled the Secret and annotated its claim since the first request
	return s, newest, err
}

// generate adds the missing keys of one of the members' Secrets to data. If hasData is set, it refuses to make up a
// value that the existing cluster already uses.
func (k *secretReconciler) generate(
	ctx context.Context, plan *SecretPlan, name string, data map[string][]byte, hasData bool,
) error {
	if name == plan.Credentials && len(plan.missing(name, data)) > 0 {
		initial, err := k.api.GetSecret(ctx, plan.InitialCredentials)
		if err != nil {
			return err
		}
		fillMissing(data, initial.Data)
	}
	missing := plan.missing(name, data)
	inUse := func(key string) bool {
		return key == keyClusterSecret || key == credential.KeySuperuser || key == credential.KeyReplication
	}
	if i := slices.IndexFunc(missing, inUse); i >= 0 && hasData {
		return fmt.Errorf("%w: Secret %s has no key %s, and this member has data but no copy of it; "+
			"create the Secret with the previous values", errSecretLost, name, missing[i])
	}
	if name == plan.ClusterSecret {
		return completeClusterSecret(data)
	}
	for _, key := range missing {
		data[key] = []byte(rand.Text())
	}
	return nil
}

// completeClusterSecret generates the secret if it is missing, and sets the certificate of its CA.
func completeClusterSecret(data map[string][]byte) error {
	secret := cmp.Or(string(data[keyClusterSecret]), pki.NewSecret())
	identity, err := pki.Load(pki.Options{Secret: secret})
	if err != nil {
		return err
	}
	data[keyClusterSecret], data[keyCA] = []byte(secret), identity.BundlePEM()
	return nil
}

// fillMissing copies the keys of from that are empty in data.
func fillMissing(data, from map[string][]byte) {
	for key, value := range from {
		if len(data[key]) == 0 {
			data[key] = value
		}
	}
}

func sameData(a, b map[string][]byte) bool { return maps.EqualFunc(a, b, bytes.Equal) }

// writeSecret gives the Secret s the metadata and the data, and creates it if necessary. It fails with the status 409
// if the data has changed since s was read. Unless origin is empty, it sets originAnnotation together with the data.
func (k *secretReconciler) writeSecret(
	ctx context.Context, s kubeclient.Secret, metadata metav1.ObjectMeta, data map[string][]byte, origin string,
) (kubeclient.Secret, error) {
	var err error
	if read := s.Data; !hasAll(s.Metadata.Labels, metadata.Labels) ||
		!hasAll(s.Metadata.Annotations, metadata.Annotations) {
		// RBAC can limit the verb create to names only for a server-side apply. That has no precondition, so it must
		// not include the data.
		object := map[string]any{"apiVersion": "v1", "kind": "Secret", "metadata": metadata}
		s = kubeclient.Secret{}
		err = k.api.Call(ctx, http.MethodPatch, kubeclient.SecretsPath, metadata.Name+"?fieldManager=pgha&force=true",
			kubeapi.ContentApply, object, &s)
		if err == nil && !sameData(s.Data, read) {
			err = &kubeapi.StatusError{Code: http.StatusConflict, Message: "it has been modified"}
		}
	}
	if err == nil && !sameData(s.Data, data) {
		patch := kubeclient.Secret{Metadata: metav1.ObjectMeta{ResourceVersion: s.Metadata.ResourceVersion}, Data: data}
		if origin != "" {
			patch.Metadata.Annotations = map[string]string{originAnnotation: origin}
		}
		s = kubeclient.Secret{}
		err = k.api.Call(ctx, http.MethodPatch, kubeclient.SecretsPath, metadata.Name, kubeapi.ContentMergePatch, patch, &s)
	}
	if err != nil {
		return s, fmt.Errorf("could not write Secret %s: %w", metadata.Name, err)
	}
	return s, nil
}

func hasAll(m, wanted map[string]string) bool {
	for key, value := range wanted {
		if have, found := m[key]; !found || have != value {
			return false
		}
	}
	return true
}
