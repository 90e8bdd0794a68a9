{{/* The wanted sizes of the volumes of a set of members, as JSON for internal/feature/kube: SET */}}
{{- define "pgha.volumePolicy" -}}
{{- $volumes := list (list "data" .persistence.name .persistence) }}{{ $policies := list }}
{{- if .walPersistence.enabled }}{{ $volumes = append $volumes (list "wal" "wal" .walPersistence) }}{{ end }}
{{- range $volumes }}
{{- $policy := dict "volume" (first .) "template" (index . 1) "size" (include "pgha.bytes" (last .).size | int64) }}
{{- with (last .).autoscaling }}{{ if .enabled }}
{{- $policy = merge $policy (dict "maxCapacity" (include "pgha.bytes" .maxCapacity | int64)) (pick . "minFreePercentage" "scalingFactor") }}
{{- end }}{{ end }}
{{- $policies = append $policies $policy }}
{{- end }}
{{- toJson $policies }}
{{- end }}

{{/* A claim template of a set of members: (list $ SET VALUES NAME). Templates are immutable, so one that has a volume keeps
its size, and the agents enlarge the claims. Another class needs a new template anyway, and may not allow expansion. */}}
{{- define "pgha.memberClaim" -}}
{{- $root := first . }}{{ $values := index . 2 }}{{ $name := last . }}{{ $size := $values.initialSize | default $values.size }}
{{- $statefulSet := (index . 1).statefulSet }}
{{- range dig "spec" "volumeClaimTemplates" list (lookup "apps/v1" "StatefulSet" $root.Release.Namespace $statefulSet) }}
{{- $sameClass := eq (.spec.storageClassName | default "") $values.storageClass }}
{{- if and (eq .metadata.name $name) $sameClass (ne .spec.resources.requests.storage (toString $size)) (include "pgha.hasVolume" (list $root $statefulSet $name)) }}
{{- $size = .spec.resources.requests.storage }}
{{- end }}
{{- end }}
{{- include "pgha.claim" (list $root (set (deepCopy $values) "size" $size) $name "member") }}
{{- end }}

{{/* Rejects sizes that contradict each other, and a size below an earlier one that the claims already have. */}}
{{- define "pgha.checkGrowth" -}}
{{- $errors := list }}
{{- range $set := include "pgha.sets" . | fromJsonArray }}
{{- $installed := lookup "apps/v1" "StatefulSet" $.Release.Namespace $set.statefulSet }}
{{- range $key, $template := dict "persistence" $set.persistence.name "walPersistence" "wal" }}
{{- $wanted := get $set $key }}{{ $path := print $set.path $key }}{{ $size := include "pgha.bytes" $wanted.size | int64 }}
{{- if and $wanted.autoscaling.enabled (lt (include "pgha.bytes" $wanted.autoscaling.maxCapacity | int64) $size) }}
{{- $errors = append $errors (list (print $path ".autoscaling.maxCapacity") $wanted.autoscaling.maxCapacity (printf "must be at least %s.size (%v), with a unit such as Gi" $path $wanted.size)) }}
{{- end }}
{{- if and $wanted.initialSize (gt (include "pgha.bytes" $wanted.initialSize | int64) $size) }}
{{- $errors = append $errors (list (print $path ".size") $wanted.size (printf "volumes cannot shrink; use at least initialSize (%v)" $wanted.initialSize)) }}
{{- end }}
{{- range dig "metadata" "annotations" "pgha/volumes" "[]" $installed | fromJsonArray }}
{{- if and (eq .template $template) (lt $size (int64 .size)) }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "%s-%s-0" $template $set.statefulSet) }}
{{- $requested := dig "spec" "resources" "requests" "storage" "0" $claim }}
{{- if and (dig "spec" "volumeName" "" $claim) (lt $size (include "pgha.bytes" $requested | int64)) }}
{{- $errors = append $errors (list (print $path ".size") $wanted.size (printf "volumes cannot shrink; the claims have %s" $requested)) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson $errors }}
{{- end }}
