package kubernetes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pgha/pgha/internal/base/kubeapi"
	"github.com/pgha/pgha/internal/dcs/document"
)

// watchSeconds is how long the API server keeps a watch open.
const watchSeconds = 300

// Watch implements document.WatchTransport.
func (t *Transport) Watch(ctx context.Context, from document.Object, deliver func(document.Object)) error {
	// The watch starts with the state in the API server's cache, which may be outdated. One that started at from's
	// version would often be refused as too old, because the history of all Leases is kept together. One that started
	// at the latest version would time out if the server's etcd cannot report its progress.
	query := url.Values{
		"watch": {"true"}, "fieldSelector": {"metadata.name=" + t.opts.Name},
		"timeoutSeconds":  {fmt.Sprint(watchSeconds)},
		"resourceVersion": {"0"},
	}
	ctx, cancel := context.WithTimeout(ctx, (watchSeconds+30)*time.Second)
	defer cancel()
	response, err := t.api.Send(ctx, http.MethodGet, t.leases()+"?"+query.Encode(), "", nil)
	if err != nil {
		return classify(err)
	}
	defer func() { _ = response.Body.Close() }()
	for events := json.NewDecoder(response.Body); ; {
		var event struct {
			Type   string
			Object json.RawMessage
		}
		if err := events.Decode(&event); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		var l lease
		switch event.Type {
		case "ADDED", "MODIFIED":
			if err := json.Unmarshal(event.Object, &l); err != nil {
				return err
			}
			if l.Metadata.ResourceVersion != from.Version {
				deliver(l.object())
			}
		case "DELETED":
			deliver(document.Object{})
		case "ERROR":
			var status metav1.Status
			if err := json.Unmarshal(event.Object, &status); err != nil {
				return err
			}
			return classify(&kubeapi.StatusError{Code: int(status.Code), Message: status.Message})
		}
	}
}
