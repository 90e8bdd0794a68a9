{{/* Identifies the consensus store. Members that differ in it would each elect a primary. */}}
{{- define "pgha.store" -}}
{{ .Values.store.type }}/{{ include "pgha.scope" . }}
{{- end }}

{{/* Returns the errors in the values of the consensus store. */}}
{{- define "pgha.checkStore" -}}
{{- $v := .Values }}{{ $type := $v.store.type }}{{ $errors := list }}
{{- if and (eq $type "zookeeper") (not $v.store.zookeeper.hosts) }}
{{- $errors = append $errors (list "store.zookeeper.hosts" list "is required with store.type=zookeeper") }}
{{- end }}
{{- if and (ne $type "zookeeper") $v.store.zookeeper }}
{{- $errors = append $errors (list "store.zookeeper" "…" "requires store.type=zookeeper") }}
{{- end }}
{{- range $key, $_ := pick $v.store.zookeeper "auth_data" "key_password" }}
{{- $errors = append $errors (list (print "store.zookeeper." $key) "…" (printf "would be stored in a ConfigMap; set PATRONI_ZOOKEEPER_%s in env, from a Secret" (upper $key))) }}
{{- end }}
{{- if ne $type "etcd" }}
{{- with $v.etcd.hosts | default $v.etcd.srv }}
{{- $errors = append $errors (list "etcd" . (printf "conflicts with store.type=%s" $type)) }}
{{- end }}
{{- end }}
{{- if and (eq $type "kubernetes") (not (regexMatch "^[a-z0-9]([-.a-z0-9]{0,54}[a-z0-9])?$" (include "pgha.scope" .))) }}
{{- $errors = append $errors (list "scope" (include "pgha.scope" .) "names the Lease, so it must have at most 56 lower-case letters, digits, dots and hyphens") }}
{{- end }}
{{- /* During a rolling update, members in two stores would each elect a primary. Pods keep running while
their StatefulSet is created again. */}}
{{- $wanted := include "pgha.store" . }}{{ $installed := include "pgha.installedStore" . | default $wanted }}
{{- if ne $installed $wanted }}
{{- $changed := ternary (list "scope" (include "pgha.scope" .)) (list "store.type" $type) (hasPrefix (print $type "/") $installed) }}
{{- range include "pgha.statefulSets" . | fromJsonArray }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (print . "-0") }}
{{- if or $pod (lookup "apps/v1" "StatefulSet" $.Release.Namespace . | dig "status" "replicas" 0) }}
{{- $errors = append $errors (append $changed (printf "the members of %s are running with %s; stop them first with shutdown=true" . $installed)) }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson $errors }}
{{- end }}
