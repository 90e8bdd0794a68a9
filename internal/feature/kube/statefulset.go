package kube

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
)

// revisionLabel holds the revision of the template from which Kubernetes created a pod.
const revisionLabel = "controller-revision-hash"

// etcdAnnotation on the members' StatefulSet names the StatefulSet of the bundled etcd, if there is one.
const etcdAnnotation = "pgha/etcd-statefulset"

// setsAnnotation on each of the members' StatefulSets lists all of them, separated by commas.
const setsAnnotation = "pgha/statefulsets"

// statefulSet holds the fields of the API object that this package uses.
type statefulSet struct {
	Metadata struct {
		Generation  int64             `json:"generation"`
		Annotations map[string]string `json:"annotations"`
	} `json:"metadata"`
	Spec struct {
		Replicas int `json:"replicas"`
	} `json:"spec"`
	Status struct {
		ObservedGeneration int64  `json:"observedGeneration"`
		UpdateRevision     string `json:"updateRevision"`
		UpdatedReplicas    int    `json:"updatedReplicas"`
		AvailableReplicas  int    `json:"availableReplicas"`
	} `json:"status"`
}

// statusIsCurrent reports whether the status reflects the latest spec.
func (s statefulSet) statusIsCurrent() bool {
	return s.Status.ObservedGeneration >= s.Metadata.Generation
}

// rolledOut reports whether all pods run the current template and are available.
func (s statefulSet) rolledOut() bool {
	return s.statusIsCurrent() && min(s.Status.UpdatedReplicas, s.Status.AvailableReplicas) >= s.Spec.Replicas
}

// statefulSetOf returns the name of the StatefulSet of a pod, which is named STATEFULSET-ORDINAL.
func statefulSetOf(pod string) string { return pod[:max(0, strings.LastIndexByte(pod, '-'))] }

func (c *Client) getStatefulSet(ctx context.Context, name string) (statefulSet, error) {
	var set statefulSet
	if err := c.call(ctx, http.MethodGet, statefulSetsPath, name, "", nil, &set); err != nil {
		return set, fmt.Errorf("could not read StatefulSet %s: %w", name, err)
	}
	return set, nil
}

// podSet is the last observed state of the pods of a StatefulSet, and of the others in its setsAnnotation.
type podSet struct {
	api  *Client
	name string

	pods    []pod  // one per replica, including pods that do not exist
	current bool   // the revisions of all templates are known
	etcd    string // value of etcdAnnotation
}

type pod struct {
	observed bool   // false if the other fields may be stale
	revision string // of its StatefulSet's current template
	Metadata struct {
		Name              string            `json:"name"`
		UID               string            `json:"uid"`
		Labels            map[string]string `json:"labels"`
		DeletionTimestamp string            `json:"deletionTimestamp"`
	} `json:"metadata"`
	Status struct {
		PodIP string `json:"podIP"`
	} `json:"status"`
}

func (p pod) missingOrTerminating() bool {
	return p.Metadata.UID == "" || p.Metadata.DeletionTimestamp != ""
}

func (p pod) outdated() bool { return p.Metadata.Labels[revisionLabel] != p.revision }

// refresh reads the StatefulSets and, if withPods is set, each of their pods.
func (s *podSet) refresh(ctx context.Context, withPods bool) error {
	set, err := s.api.getStatefulSet(ctx, s.name)
	if err != nil {
		return err
	}
	var pods []pod
	current := true
	for name := range strings.SplitSeq(cmp.Or(set.Metadata.Annotations[setsAnnotation], s.name), ",") {
		other := set
		if name != s.name {
			// A set that is being created or removed suspends rolling updates, but not the role labels.
			other, err = s.api.getStatefulSet(ctx, name)
			if err != nil && !isStatus(err, http.StatusNotFound) {
				return err
			}
		}
		current = current && other.statusIsCurrent() && other.Status.UpdateRevision != ""
		for i := range other.Spec.Replicas {
			p := pod{revision: other.Status.UpdateRevision}
			p.Metadata.Name = fmt.Sprintf("%s-%d", name, i)
			pods = append(pods, p)
		}
	}
	s.pods = pods
	s.current = current
	s.etcd = set.Metadata.Annotations[etcdAnnotation]
	if !withPods {
		return nil
	}
	return s.forEach(func(p *pod) error { return s.api.podRequest(ctx, http.MethodGet, p, nil) })
}

// forEach calls f concurrently for all pods.
func (s *podSet) forEach(f func(p *pod) error) error {
	errs := make([]error, len(s.pods))
	var wg sync.WaitGroup
	for i := range s.pods {
		wg.Go(func() { errs[i] = f(&s.pods[i]) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// podRequest sends a request for a pod and stores the response in p. A missing pod is not an error.
func (c *Client) podRequest(ctx context.Context, method string, p *pod, patch any) error {
	current := pod{observed: true, revision: p.revision}
	err := c.call(ctx, method, podsPath, p.Metadata.Name, contentMergePatch, patch, &current)
	if err != nil && !isStatus(err, http.StatusNotFound) {
		return fmt.Errorf("could not %s pod %s: %w", method, p.Metadata.Name, err)
	}
	current.Metadata.Name = p.Metadata.Name
	*p = current
	return nil
}

// setLabel sets a label on a pod. An empty value removes the label.
func (c *Client) setLabel(ctx context.Context, p *pod, key, value string) error {
	var v any // JSON null
	if value != "" {
		v = value
	}
	patch := map[string]any{"metadata": map[string]any{"labels": map[string]any{key: v}}}
	return c.podRequest(ctx, http.MethodPatch, p, patch)
}
