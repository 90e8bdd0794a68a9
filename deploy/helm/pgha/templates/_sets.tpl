{{/* All sets of members as a JSON list, the main set first, with the top-level values as defaults. Each has the keys of
an entry of instances, and also statefulSet (its object name) and path (the prefix of its values, for messages). */}}
{{- define "pgha.sets" -}}
{{- $v := .Values }}{{ $name := include "pgha.name" . }}
{{- $defaults := pick $v "resources" "nodeSelector" "tolerations" "affinity" "tags" "priorityClassName" "persistence" "walPersistence" }}
{{- $sets := list (merge (dict "name" "main" "statefulSet" $name "path" "" "replicas" $v.replicas) $defaults) }}
{{- range $i, $given := $v.instances }}
{{- $set := set (deepCopy $defaults) "replicas" 1 }}
{{- range $key, $value := $given }}
{{- $_ := set $set $key $value }}
{{- if has $key (list "persistence" "walPersistence") }}{{ $_ := set $set $key (mergeOverwrite (deepCopy (get $v $key)) $value) }}{{ end }}
{{- end }}
{{- with $set.zone }}
{{- $_ := set $set "nodeSelector" (set (deepCopy ($set.nodeSelector | default dict)) "topology.kubernetes.io/zone" .) }}
{{- $_ := set $set "tags" (set (deepCopy ($set.tags | default dict)) "zone" .) }}
{{- end }}
{{- $_ := set $set "statefulSet" (printf "%s-%s" $name $set.name) }}
{{- $sets = append $sets (set $set "path" (printf "instances[%d]." $i)) }}
{{- end }}
{{- toJson $sets }}
{{- end }}

{{/* The names of the members' StatefulSets, as a JSON list. */}}
{{- define "pgha.statefulSets" -}}
{{- $names := list }}{{ range include "pgha.sets" . | fromJsonArray }}{{ $names = append $names .statefulSet }}{{ end }}
{{- toJson $names }}
{{- end }}

{{/* The names of all members, which are also those of their pods, as a JSON list. */}}
{{- define "pgha.memberNames" -}}
{{- $names := list }}
{{- range $set := include "pgha.sets" . | fromJsonArray }}
{{- range until (int $set.replicas) }}{{ $names = append $names (printf "%s-%d" $set.statefulSet .) }}{{ end }}
{{- end }}
{{- toJson $names }}
{{- end }}

{{/* The names of a StatefulSet's pods in the Role: (list STATEFULSET REPLICAS). There are at least 20, because the pods
that a scale-down removes must still be taken out of their Services. */}}
{{- define "pgha.podNames" -}}
{{- range until (max 20 (last .) | int) }}
      - {{ first $ }}-{{ . }}
{{- end }}
{{- end }}

{{/* The number of pods to run: (list $ REPLICAS) */}}
{{- define "pgha.replicas" -}}
{{ ternary 0 (int (last .)) (first .).Values.shutdown }}
{{- end }}

{{/* The variables with the tags of a set's members. Kubernetes copies the zone from the node to the pod. */}}
{{- define "pgha.tags" -}}
{{ include "pgha.field" (list "POD_ZONE" `"metadata.labels['topology.kubernetes.io/zone']"`) }}
{{ include "pgha.field" (list "POD_NODE" "spec.nodeName") }}
- {name: PGHA_TAGS, value: {{ mergeOverwrite (dict "zone" "$(POD_ZONE)" "k8s_node" "$(POD_NODE)") (.tags | default dict) | toJson | quote }}}
{{- end }}

{{/* The user's containers in each member's pod: (list $ CONTAINERS). By default they get the image and the restrictions
of the others. */}}
{{- define "pgha.userContainers" -}}
{{- $ := first . }}
{{- range last . }}
{{- $container := include "pgha.container" (list $ dict false) | fromYaml }}
{{- if .image }}{{ $_ := unset $container "imagePullPolicy" }}{{ end }}
{{- range $key, $value := . }}{{ $_ := set $container $key $value }}{{ end }}
{{ toYaml (list $container) }}
{{- end }}
{{- end }}

{{/* Checks instances, sidecars, initContainers and extraVolumes, and returns the errors as JSON. */}}
{{- define "pgha.checkSets" -}}
{{- $v := .Values }}{{ $errors := list }}{{ $taken := list "main" "etcd" "proxy" "pooler" }}
{{- range $set := rest (include "pgha.sets" . | fromJsonArray) }}
{{- if has $set.name $taken }}
{{- $errors = append $errors (list (print $set.path "name") $set.name (printf "is already in use; choose a name other than %s" (join ", " $taken))) }}
{{- else if gt (len $set.statefulSet) 52 }}
{{- $errors = append $errors (list (print $set.path "name") $set.name (printf "makes the name %s longer than 52 characters; shorten it or set fullnameOverride" $set.statefulSet)) }}
{{- end }}
{{- $taken = append $taken $set.name }}
{{- end }}
{{- range $i, $given := $v.instances }}
{{- if and $given.walPersistence (not $v.walPersistence.enabled) }}
{{- $errors = append $errors (list (printf "instances[%d].walPersistence" $i) $given.walPersistence "requires walPersistence.enabled") }}
{{- end }}
{{- end }}
{{- $containers := list "postgres" "backup" "gateway" "credentials" "exporter" }}
{{- $withSidecars := $containers }}{{ range $v.sidecars }}{{ $withSidecars = append $withSidecars .name }}{{ end }}
{{- $reserved := dict "sidecars" $containers "initContainers" $withSidecars
  "extraVolumes" (list $v.persistence.name "wal" "gateway" "token" "tls" "etcd-tls" "backups" "backup-files" "shm" "config" "scratch") }}
{{- range $path, $names := $reserved }}
{{- range $i, $entry := get $v $path }}
{{- if has $entry.name $names }}{{ $errors = append $errors (list (printf "%s[%d].name" $path $i) $entry.name "is already in use; choose another name") }}{{ end }}
{{- $names = append $names $entry.name }}
{{- end }}
{{- end }}
{{- $volumes := list }}{{ range $v.extraVolumes }}{{ $volumes = append $volumes .name }}{{ end }}
{{- range $i, $mount := $v.extraVolumeMounts }}
{{- if not (has $mount.name $volumes) }}{{ $errors = append $errors (list (printf "extraVolumeMounts[%d].name" $i) $mount.name "is not defined; add it to extraVolumes") }}{{ end }}
{{- end }}
{{- if and $v.proxy.maxReplicas (lt (int $v.proxy.maxReplicas) (int $v.proxy.replicas)) }}
{{- $errors = append $errors (list "proxy.maxReplicas" $v.proxy.maxReplicas (printf "must be 0 or at least proxy.replicas (%d)" (int $v.proxy.replicas))) }}
{{- end }}
{{- if and (include "pgha.scalesProxy" .) (not (dig "requests" "cpu" "" $v.proxy.resources)) }}
{{- $errors = append $errors (list "proxy.maxReplicas" $v.proxy.maxReplicas "requires proxy.resources.requests.cpu, to which proxy.targetCPU refers") }}
{{- end }}
{{- toJson $errors }}
{{- end }}

{{/* "true" if a HorizontalPodAutoscaler sets the number of proxies. Otherwise empty. */}}
{{- define "pgha.scalesProxy" -}}
{{ with .Values.proxy }}{{ if and .enabled (gt (int .maxReplicas) (int .replicas)) (not $.Values.shutdown) }}true{{ end }}{{ end }}
{{- end }}
