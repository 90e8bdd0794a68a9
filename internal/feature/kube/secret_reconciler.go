package kube

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pki"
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
	if err := k.api.CreateEvent(ctx, k.api.pod, ReasonProblem, message); err != nil {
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

// clusterLabel holds the name of the cluster on each of its objects.
const clusterLabel = "pgha/cluster"

// managedByLabel names the tool that manages an object.
const managedByLabel = "app.kubernetes.io/managed-by"

// Keys of the Secret with the cluster secret, and of a role's Secret.
const (
	keyClusterSecret = "secret"
	keyCA            = "ca.crt"
	keyRolePassword  = "password"
)

// SecretPlan lists the Secrets that the members create. The Helm chart writes it to a file, as JSON.
type SecretPlan struct {
	// ClusterSecret and Credentials name the Secrets without which a member cannot start. Each is empty if the user
	// provides that Secret. InitialCredentials names the Secret with the passwords that the user chose.
	ClusterSecret      string `json:"clusterSecret"`
	Credentials        string `json:"credentials"`
	InitialCredentials string `json:"initialCredentials"`
	// Roles maps the name of each role's Secret to the role.
	Roles map[string]string `json:"roles"`
	// Labels and Annotations are set on all of these Secrets.
	Labels      map[string]string `json:"labels"`
	Annotations map[string]string `json:"annotations"`
	// Members names all pods. The data volume of each has the claim ClaimTemplate-POD.
	Members       []string `json:"members"`
	ClaimTemplate string   `json:"claimTemplate"`
}

func readSecretPlan(path string) (*SecretPlan, error) {
	var plan SecretPlan
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &plan)
	}
	if err != nil {
		return nil, fmt.Errorf("could not read the list of Secrets in %s: %w", path, err)
	}
	return &plan, nil
}

// memberSecrets returns the names of the Secrets without which a member cannot start.
func (p *SecretPlan) memberSecrets() []string {
	return slices.DeleteFunc([]string{p.ClusterSecret, p.Credentials}, func(name string) bool { return name == "" })
}

func (p *SecretPlan) names() []string {
	return append(p.memberSecrets(), slices.Sorted(maps.Keys(p.Roles))...)
}

// required returns the keys that the named Secret must have.
func (p *SecretPlan) required(name string) []string {
	switch name {
	case p.ClusterSecret:
		return []string{keyClusterSecret, keyCA}
	case p.Credentials:
		return []string{"username", KeySuperuser, "admin", KeyReplication, KeyRESTAPI, "monitor", "pooler"}
	}
	return []string{keyRolePassword}
}

// missing returns the required keys that are empty in data.
func (p *SecretPlan) missing(name string, data map[string][]byte) []string {
	return slices.DeleteFunc(p.required(name), func(key string) bool { return len(data[key]) > 0 })
}

// copied returns the part of data that the members copy: the required keys, and those that the agent writes.
func (p *SecretPlan) copied(name string, data map[string][]byte) map[string][]byte {
	data = maps.Clone(data)
	maps.DeleteFunc(data, func(key string, _ []byte) bool {
		return !slices.Contains(p.required(name), key) && maxValueSize(key, p.Roles[name] != "") == 0
	})
	return data
}

// metadata returns the labels and annotations of the named Secret.
func (p *SecretPlan) metadata(name string) secretMetadata {
	m := secretMetadata{Name: name, Labels: p.Labels, Annotations: map[string]string{}}
	maps.Copy(m.Annotations, p.Annotations)
	if name == p.Credentials {
		m.Annotations[memberAnnotation] = "true"
	} else if role := p.Roles[name]; role != "" {
		m.Annotations[roleAnnotation] = role
	}
	return m
}

// checkOwner rejects an existing Secret that belongs to something else. The name of a role's Secret can be any, so that
// Secret is used only if it has the role's annotation, or nothing but a password and no other manager.
func (p *SecretPlan) checkOwner(name string, s secret) error {
	m := s.Metadata
	if owner := m.Labels[clusterLabel]; owner != "" && owner != p.Labels[clusterLabel] {
		return fmt.Errorf("could not use Secret %s: its label %s names the cluster %s; choose another name",
			name, clusterLabel, owner)
	}
	onlyPassword := m.Annotations[roleAnnotation] == "" && len(s.Data) == 1 && len(s.Data[keyRolePassword]) > 0
	adoptable := onlyPassword && len(m.OwnerReferences) == 0 && m.Labels[managedByLabel] == ""
	if role := p.Roles[name]; role != "" && m.Annotations[roleAnnotation] != role && !adoptable {
		return fmt.Errorf(
			"could not use the existing Secret %s: to allow that, run kubectl annotate secret %[1]s %s=%s",
			name, roleAnnotation, role,
		)
	}
	return nil
}

// generate adds the missing keys of one of the members' Secrets to data. If hasData is set, it refuses to make up a
// value that the existing cluster already uses.
func (k *SecretReconciler) generate(
	ctx context.Context, plan *SecretPlan, name string, data map[string][]byte, hasData bool,
) error {
	if name == plan.Credentials && len(plan.missing(name, data)) > 0 {
		initial, err := k.api.getSecret(ctx, plan.InitialCredentials)
		if err != nil {
			return err
		}
		fillMissing(data, initial.Data)
	}
	missing := plan.missing(name, data)
	inUse := func(key string) bool { return key == keyClusterSecret || key == KeySuperuser || key == KeyReplication }
	if i := slices.IndexFunc(missing, inUse); i >= 0 && hasData {
		return fmt.Errorf("%w: Secret %s has no key %s, and this member has data but no copy of it; "+
			"create the Secret with the previous values", ErrSecretLost, name, missing[i])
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

// copiesAnnotation on a member's claim maps the name of each Secret to a copyRecord, as JSON. It lasts as long as the
// data, and no manifest contains it, so it distinguishes a lost Secret from a new one. The database's container can
// write the file with the copies, but not this annotation.
const copiesAnnotation = "pgha/secret-copies"

// maxCopySize is more than the agent can make the copy of one Secret take in the file, in bytes.
const maxCopySize = 64 << 10

type copyRecord struct {
	Version uint64 `json:"version"`        // the newest resource version that the member has seen
	Hash    string `json:"hash,omitempty"` // of its copy; empty if that could not be saved
}

type secretCopy struct {
	Salt   string            `json:"salt"`             // keeps those who can read the claim from guessing a password
	Origin string            `json:"origin,omitempty"` // see originAnnotation
	Data   map[string][]byte `json:"data"`

	version uint64
	trusted bool // it may be restored
	saved   bool // it is on the volume
}

func (c secretCopy) hash() string {
	// fmt sorts the keys
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q %q %q", c.Salt, c.Origin, c.Data)))
}

// checkOrigin rejects a Secret that was generated for another cluster than the one that c belongs to. An empty member
// generates one if it starts first and the claims have lost their annotations.
func (c secretCopy) checkOrigin(name, origin string, data map[string][]byte) error {
	if !c.trusted || origin == "" || origin == c.Origin || sameData(data, c.Data) {
		return nil
	}
	return fmt.Errorf("%w: Secret %s was generated for a new cluster, and differs from this member's copy; to restore the "+
		"copy, stop all members, delete the generated Secrets and the claims of the members that started empty, and start "+
		"the members; to discard the copy, run kubectl annotate secret %[2]s %s-", ErrSecretLost, name,
		originAnnotation)
}

// load reads the copies from the volume, once. If the claim has the annotation, only those that match it are trusted.
// Otherwise the claim was created by hand for an existing volume, and its copies rank below all others.
func (k *SecretReconciler) load(ctx context.Context, plan *SecretPlan) error {
	if k.copies != nil {
		return nil
	}
	records, err := k.api.copyRecords(ctx, k.claim(plan))
	if err != nil {
		return err
	}
	names := plan.names()
	saved, err := readCopies(k.copyFile, fsutil.SmallFileMax+int64(len(names))*maxCopySize)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		k.log(fmt.Sprintf("could not read the copy of the Secrets in %s: %v", k.copyFile, err))
	}
	k.copies = map[string]secretCopy{}
	for _, name := range names {
		c, found := saved[name]
		if !found {
			continue
		}
		c.version = records[name].Version
		c.saved = true
		c.trusted = records == nil || records[name].Hash == c.hash()
		k.copies[name] = c
		if !c.trusted {
			k.log(
				fmt.Sprintf(
					"ignoring the copy of Secret %s: it does not match the annotation %s of PersistentVolumeClaim %s",
					name, copiesAnnotation, k.claim(plan),
				),
			)
		}
	}
	if records == nil && len(k.copies) > 0 { // from now on, empty members wait for this one
		if err := k.annotate(ctx, plan); err != nil {
			k.log(err.Error())
		}
	}
	return nil
}

// readCopies reads at most limit bytes, and only from a regular file, because the database's container can replace it.
func readCopies(path string, limit int64) (map[string]secretCopy, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	if info, err := f.Stat(); err != nil {
		return nil, err
	} else if !info.Mode().IsRegular() {
		return nil, errors.New("not a regular file")
	}
	var copies map[string]secretCopy
	if err := json.NewDecoder(io.LimitReader(f, limit)).Decode(&copies); err != nil {
		return nil, err
	}
	return copies, nil
}

// record writes the copies to the volume and their records to its claim. It drops those that are not in the plan.
func (k *SecretReconciler) record(ctx context.Context, plan *SecretPlan) error {
	if err := k.load(ctx, plan); err != nil {
		return err
	}
	names, before := plan.names(), len(k.copies)
	maps.DeleteFunc(k.copies, func(name string, _ secretCopy) bool { return !slices.Contains(names, name) })
	if k.recorded && len(k.copies) == before {
		return nil
	}
	err := errors.Join(k.save(), k.annotate(ctx, plan))
	k.recorded = err == nil
	return err
}

func (k *SecretReconciler) save() error {
	text, err := json.Marshal(k.copies)
	if err == nil {
		err = fsutil.Replace(k.copyFile, text, (*os.File).Sync)
	}
	if err == nil {
		err = fsutil.Sync(filepath.Dir(k.copyFile))
	}
	if err != nil {
		return fmt.Errorf("could not save the copy of the Secrets in %s: %w", k.copyFile, withoutPath(err))
	}
	for name, c := range k.copies {
		c.saved = true
		k.copies[name] = c
	}
	return nil
}

// withoutPath drops the name of a temporary file, which would make each repetition of an error a new one.
func withoutPath(err error) error {
	if failure, ok := errors.AsType[*fs.PathError](err); ok {
		return failure.Err
	}
	if failure, ok := errors.AsType[*os.LinkError](err); ok {
		return failure.Err
	}
	return err
}

func (k *SecretReconciler) claim(plan *SecretPlan) string {
	return plan.ClaimTemplate + "-" + k.api.pod
}

// annotate keeps the record of a copy that the volume has lost, because the Secret is still not a new one.
func (k *SecretReconciler) annotate(ctx context.Context, plan *SecretPlan) error {
	claim := k.claim(plan)
	old, err := k.api.copyRecords(ctx, claim)
	if err != nil {
		return err
	}
	records := map[string]copyRecord{}
	for _, name := range plan.names() {
		r, found := old[name]
		switch c := k.copies[name]; {
		case c.trusted && c.saved:
			records[name] = copyRecord{c.version, c.hash()}
		case c.trusted:
			records[name] = copyRecord{Version: c.version}
		case found:
			records[name] = r
		}
	}
	text, err := json.Marshal(records)
	if err == nil {
		patch := map[string]any{
			"metadata": map[string]any{"annotations": map[string]string{copiesAnnotation: string(text)}},
		}
		err = k.api.call(ctx, http.MethodPatch, claimsPath, claim, contentMergePatch, patch, nil)
	}
	if err != nil {
		return fmt.Errorf("could not annotate PersistentVolumeClaim %s: %w", claim, err)
	}
	return nil
}

// copyRecords returns the value of copiesAnnotation, which is nil if the claim or the annotation does not exist.
func (c *Client) copyRecords(ctx context.Context, name string) (records map[string]copyRecord, _ error) {
	claim, err := c.getClaim(ctx, name)
	if err != nil && !isStatus(err, http.StatusNotFound) {
		return nil, err
	}
	if text := claim.Metadata.Annotations[copiesAnnotation]; text != "" &&
		json.Unmarshal([]byte(text), &records) != nil {
		return nil, fmt.Errorf("could not parse the annotation %s of PersistentVolumeClaim %s; remove it",
			copiesAnnotation, name)
	}
	return records, nil
}
