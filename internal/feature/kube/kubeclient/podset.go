package kubeclient

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"

	"github.com/pgha/pgha/internal/base/kubeapi"
)

// podsInRole is the least number of a StatefulSet's pods that the chart's Role names.
const podsInRole = 20

// PodSet is the last observed state of the pods of a StatefulSet, and of the others in its SetsAnnotation.
type PodSet struct {
	API  *Client
	Name string
	// WithSurplus adds the pods that a scale-down is removing.
	WithSurplus bool

	Pods     []Pod             // one per replica, including pods that do not exist
	Current  bool              // the revisions of all templates are known
	Etcd     string            // value of EtcdAnnotation
	Template map[string]string // the annotations that new pods get
}

// Refresh reads the StatefulSets and, if withPods is set, each of their pods.
func (s *PodSet) Refresh(ctx context.Context, withPods bool) error {
	set, err := s.API.GetStatefulSet(ctx, s.Name)
	if err != nil {
		return err
	}
	var pods []Pod
	current := true
	for name := range strings.SplitSeq(cmp.Or(set.Metadata.Annotations[SetsAnnotation], s.Name), ",") {
		other := set
		if name != s.Name {
			// A set that is being created or removed suspends rolling updates, but not the role labels.
			other, err = s.API.GetStatefulSet(ctx, name)
			if err != nil && !kubeapi.IsStatus(err, http.StatusNotFound) {
				return err
			}
		}
		current = current && other.StatusIsCurrent() && other.Status.UpdateRevision != ""
		count := other.Spec.Replicas
		if s.WithSurplus && other.Status.Replicas > count { // they stop in any order
			count = max(count, podsInRole)
		}
		for i := range count {
			p := Pod{Revision: other.Status.UpdateRevision}
			p.Metadata.Name = fmt.Sprintf("%s-%d", name, i)
			pods = append(pods, p)
		}
	}
	s.Pods = pods
	s.Current = current
	s.Etcd = set.Metadata.Annotations[EtcdAnnotation]
	s.Template = set.Spec.Template.Metadata.Annotations
	if !withPods {
		return nil
	}
	return s.ForEach(func(p *Pod) error { return s.API.ReadPod(ctx, p) })
}

// Names returns the names of the pods.
func (s *PodSet) Names() (names []string) {
	for _, p := range s.Pods {
		names = append(names, p.Metadata.Name)
	}
	return names
}

// ForEach calls f concurrently for all pods.
func (s *PodSet) ForEach(f func(p *Pod) error) error {
	errs := make([]error, len(s.Pods))
	var wg sync.WaitGroup
	for i := range s.Pods {
		wg.Go(func() { errs[i] = f(&s.Pods[i]) })
	}
	wg.Wait()
	return errors.Join(errs...)
}
