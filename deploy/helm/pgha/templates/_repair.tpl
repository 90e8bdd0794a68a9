{{/* "true" if a claim of an installed StatefulSet has a volume: (list $ STATEFULSET TEMPLATE). An empty TEMPLATE stands
for all of the set's templates. A stopped or smaller set keeps claims beyond its replicas. */}}
{{- define "pgha.hasVolume" -}}
{{- $ := first . }}{{ $name := index . 1 }}{{ $template := last . }}{{ $found := "" }}
{{- $set := lookup "apps/v1" "StatefulSet" $.Release.Namespace $name }}
{{- range dig "spec" "volumeClaimTemplates" list $set }}{{ $claims := .metadata.name }}
{{- if has $template (list "" $claims) }}
{{- range until (max $set.spec.replicas 5 | min 100 | int) }}{{ if not $found }}
{{- $found = lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "%s-%s-%d" $claims $name .) | dig "spec" "volumeName" "" }}
{{- end }}{{ end }}
{{- end }}
{{- end }}
{{- if $found }}true{{ end }}
{{- end }}

{{/* A command that deletes those of the selected claims that have no volume when it runs: (list $ SELECTOR_FLAG) */}}
{{- define "pgha.deleteUnboundClaims" -}}
{{- $ns := (first .).Release.Namespace -}}
kubectl -n {{ $ns }} get pvc {{ last . }} -o jsonpath='{.items[?(@.status.phase=="Pending")].metadata.name}' | xargs -r kubectl -n {{ $ns }} delete pvc
{{- end }}

{{/* The remedy for a claim template that has no volume yet: (list $ STATEFULSET) */}}
{{- define "pgha.recreateSet" -}}
{{- $ := first . -}}
no volume exists yet, so run this and try again: kubectl -n {{ $.Release.Namespace }} delete statefulset {{ last . }} --cascade=orphan --ignore-not-found && {{ include "pgha.deleteUnboundClaims" (list $ (print "-l pgha/cluster=" (include "pgha.name" $))) }}
{{- end }}

{{/* The part of the notes with commands for the pods and claims that an earlier revision has left unable to start. The
commands spare pods of a later template and claims that have got a volume. */}}
{{- define "pgha.repairNotes" -}}
{{- $name := include "pgha.name" . }}{{ $ns := .Release.Namespace }}{{ $pods := list }}{{ $revisions := list }}{{ $claims := list }}
{{- $sets := dict }}{{ range include "pgha.sets" . | fromJsonArray }}{{ $_ := set $sets .statefulSet (list .replicas "postgres" .persistence.name "wal") }}{{ end }}
{{- if include "pgha.deploysEtcd" . }}{{ $_ := set $sets (print $name "-etcd") (list .Values.etcd.replicas "etcd" "data") }}{{ end }}
{{- range $set, $layout := $sets }}{{ range $i := until (int (first $layout)) }}{{ $podName := printf "%s-%d" $set $i }}
{{- with lookup "v1" "Pod" $ns $podName }}{{ $runs := false }}
{{- range .status.containerStatuses }}{{ if and (eq .name (index $layout 1)) .state.running }}{{ $runs = true }}{{ end }}{{ end }}
{{- if not $runs }}{{ $pods = append $pods $podName }}{{ $revisions = append $revisions (dig "labels" "controller-revision-hash" "" .metadata) }}{{ end }}
{{- else }}
{{- range slice $layout 2 }}{{ $claim := lookup "v1" "PersistentVolumeClaim" $ns (print . "-" $podName) }}
{{- if and $claim (not $claim.spec.volumeName) }}{{ $claims = append $claims $claim.metadata.name }}{{ end }}
{{- end }}
{{- end }}
{{- end }}{{ end }}
{{- with $pods }}

WARNING: some pods are not running, and a rolling update may never reach them. If this upgrade corrects the cause and they still do not start, replace them:
  kubectl -n {{ $ns }} delete pod -l 'statefulset.kubernetes.io/pod-name in ({{ join "," . }}),controller-revision-hash in ({{ $revisions | uniq | join "," }})'
{{- end }}
{{- with $claims }}

WARNING: an earlier installation has left claims without a volume ({{ join ", " . }}). To create them with the current values:
  {{ include "pgha.deleteUnboundClaims" (list $ (print "-l pgha/cluster=" $name)) }} && kubectl -n {{ $ns }} delete pod -l pgha/cluster={{ $name }} --field-selector spec.nodeName=
{{- end }}
{{- end }}
