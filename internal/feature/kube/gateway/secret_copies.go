package gateway

import (
	"context"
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
	"syscall"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/kubeapi"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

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
		"the members; to discard the copy, run kubectl annotate secret %[2]s %s-", errSecretLost, name,
		originAnnotation)
}

// load reads the copies from the volume, once. If the claim has the annotation, only those that match it are trusted.
// Otherwise the claim was created by hand for an existing volume, and its copies rank below all others.
func (k *secretReconciler) load(ctx context.Context, plan *SecretPlan) error {
	if k.copies != nil {
		return nil
	}
	records, err := k.copyRecords(ctx, k.claim(plan))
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
func (k *secretReconciler) record(ctx context.Context, plan *SecretPlan) error {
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

func (k *secretReconciler) save() error {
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

func (k *secretReconciler) claim(plan *SecretPlan) string {
	return plan.ClaimTemplate + "-" + k.pod
}

// annotate keeps the record of a copy that the volume has lost, because the Secret is still not a new one.
func (k *secretReconciler) annotate(ctx context.Context, plan *SecretPlan) error {
	claim := k.claim(plan)
	old, err := k.copyRecords(ctx, claim)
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
		err = k.api.Call(ctx, http.MethodPatch, kubeclient.ClaimsPath, claim, kubeapi.ContentMergePatch, patch, nil)
	}
	if err != nil {
		return fmt.Errorf("could not annotate PersistentVolumeClaim %s: %w", claim, err)
	}
	return nil
}

// copyRecords returns the value of copiesAnnotation, which is nil if the claim or the annotation does not exist.
func (k *secretReconciler) copyRecords(ctx context.Context, name string) (records map[string]copyRecord, _ error) {
	claim, err := k.api.GetClaim(ctx, name)
	if err != nil && !kubeapi.IsStatus(err, http.StatusNotFound) {
		return nil, err
	}
	if text := claim.Metadata.Annotations[copiesAnnotation]; text != "" &&
		json.Unmarshal([]byte(text), &records) != nil {
		return nil, fmt.Errorf("could not parse the annotation %s of PersistentVolumeClaim %s; remove it",
			copiesAnnotation, name)
	}
	return records, nil
}
