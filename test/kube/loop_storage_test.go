//go:build kube

package kube_test

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
)

// loopStorage is a StorageClass whose volumes are loop devices. The test enlarges the devices, as a storage driver
// would. The kubelet formats and mounts them, grows their file systems and updates the claims' status. They have XFS,
// because growing a mounted ext4 needs CAP_SYS_RESOURCE, which root may lack.
type loopStorage struct {
	*release
	class string
	disks map[string]loopDisk // by the name of the claim
}

type loopDisk struct{ file, device string }

// newLoopStorage returns a class that has no volumes and does not allow expansion.
func (r *release) newLoopStorage() *loopStorage {
	r.t.Helper()
	r.apply(`{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: ` + r.name + `, labels: {class: ` + r.name + `}},
		provisioner: kubernetes.io/no-provisioner, volumeBindingMode: WaitForFirstConsumer}`)
	r.t.Cleanup(func() { r.kubectl("delete", "storageclass,pv", "--selector", "class="+r.name, "--wait=false") })
	return &loopStorage{release: r, class: r.name, disks: map[string]loopDisk{}}
}

// add creates volumes for the claims PREFIX-0, PREFIX-1 and so on, each on another node.
func (s *loopStorage) add(prefix string, pods int, size string) {
	s.t.Helper()
	for i := range pods {
		claim := fmt.Sprintf("%s-%d", prefix, i)
		disk := loopDisk{file: filepath.Join(s.t.TempDir(), claim)}
		s.must(s.run("", "truncate", "--size", strings.TrimSuffix(size, "i"), disk.file))
		disk.device = s.must(s.run("", "losetup", "--find", "--show", disk.file))
		// The kernel defers this until the kubelet has unmounted the device.
		s.t.Cleanup(func() { s.must(s.run("", "losetup", "--detach", disk.device)) })
		s.disks[claim] = disk
		s.apply(fmt.Sprintf(`{apiVersion: v1, kind: PersistentVolume, metadata: {name: %s-%s, labels: {class: %[1]s}}, spec: {
			storageClassName: %[1]s, claimRef: {namespace: %[3]s, name: %[2]s}, capacity: {storage: %[4]s},
			accessModes: [ReadWriteOnce], local: {path: %s, fsType: xfs},
			nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [
				{key: kubernetes.io/hostname, operator: In, values: [node%d]}]}]}}}}`,
			s.class, claim, s.name, size, disk.device, i+1))
	}
}

// expand waits until the members' claims of a template request size, and enlarges their devices. It returns when the
// claims' status, df in the pods and the agents' measurements have followed.
func (s *loopStorage) expand(template, mount, size string) {
	s.t.Helper()
	want, pods := resource.MustParse(size), s.pods("member")
	waitForClaim := func(name string, field func(*corev1.PersistentVolumeClaim) corev1.ResourceList) {
		s.t.Helper()
		s.waitFor("the claim "+name+" to have "+size, func() error {
			var claim corev1.PersistentVolumeClaim
			s.get("persistentvolumeclaims/"+name, &claim)
			if got := field(&claim)[corev1.ResourceStorage]; got.Cmp(want) != 0 {
				return fmt.Errorf("it requests %s, and its status is %+v", claim.Spec.Resources.Requests.Storage(), claim.Status)
			}
			return nil
		})
	}
	for _, p := range pods {
		waitForClaim(template+"-"+p.Name, func(c *corev1.PersistentVolumeClaim) corev1.ResourceList { return c.Spec.Resources.Requests })
	}
	for _, p := range pods {
		claim := template + "-" + p.Name
		s.must("", os.Truncate(s.disks[claim].file, want.Value()))
		s.must(s.run("", "losetup", "--set-capacity", s.disks[claim].device))
		s.kubectl("patch", "pv", s.class+"-"+claim, "--patch", `{"spec": {"capacity": {"storage": "`+size+`"}}}`)
	}
	for _, p := range pods {
		waitForClaim(template+"-"+p.Name, func(c *corev1.PersistentVolumeClaim) corev1.ResourceList { return c.Status.Capacity })
		got := s.df(&p, mount, "size")
		if got < want.Value()*9/10 { // the rest is the journal
			s.t.Fatalf("%s in %s has %d bytes, want about %s", mount, p.Name, got, size)
		}
		s.t.Logf("%s in %s has grown to %d MiB", mount, p.Name, got>>20)
		s.waitFor("the measurement of "+p.Name, func() error {
			var status struct {
				Usage struct {
					Volumes []struct {
						Name string
						Size int64 `json:"size_bytes"`
					}
				}
			}
			err := localRequest(&p, http.MethodGet, "http://127.0.0.1:8008/pgha/status", "", &status)
			for _, v := range status.Usage.Volumes {
				if v.Name == template && v.Size == got {
					return nil
				}
			}
			return fmt.Errorf("got %+v, want %d bytes: %w", status.Usage, got, err)
		})
	}
}
