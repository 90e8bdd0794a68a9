{{/* The tag of the image. The operator derives it in the same way from its default tag. */}}
{{- define "pgha.tag" -}}
{{- $suffix := "" }}{{ with .Values.postgresVersion }}{{ $suffix = printf "-pg%d" (int .) }}{{ end -}}
{{ .Values.image.tag | default (print .Chart.AppVersion $suffix) }}
{{- end }}

{{/* The major versions in the image, separated by commas, or nothing for a tag that the chart does not know. */}}
{{- define "pgha.imageVersions" -}}
{{- $tag := include "pgha.tag" . }}
{{- with regexFind "-pg[0-9]+$" $tag | trimPrefix "-pg" | atoi }}{{ sub . 1 }},{{ . }}{{ else }}{{ if eq $tag .Chart.AppVersion }}17{{ end }}{{ end }}
{{- end }}

{{/* The major version of the data and the image of the primary's pod, as JSON. Both are missing without a primary, so
that no correction of a cluster that is down is refused, and without access to the cluster (`helm template`). */}}
{{- define "pgha.running" -}}
{{- $running := dict }}{{ $role := .Values.roleLabel }}
{{- range include "pgha.sets" . | fromJsonArray }}{{ $set := .statefulSet }}
{{- range lookup "apps/v1" "StatefulSet" $.Release.Namespace $set | dig "spec" "replicas" .replicas | min 100 | int | until }}
{{- if not $running }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $set .) }}
{{- if dig "metadata" "labels" $role.name "" $pod | eq $role.primary }}
{{- $running = dict "version" (dig "metadata" "annotations" "pgha/postgres-version" "" $pod) "image" (first $pod.spec.containers).image }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson $running }}
{{- end }}

{{/* Rejects a version that the image lacks, and an image that could not start the data. A tag that ends in -pgN has
PostgreSQL N and its predecessor. The content of other tags is unknown here; the agents check it. */}}
{{- define "pgha.checkVersion" -}}
{{- $errors := list }}{{ $defaultVersion := 17 }}
{{- if kindIs "map" .Values.image }}
{{- $tag := include "pgha.tag" . }}{{ $wanted := int .Values.postgresVersion }}
{{- $newest := regexFind "-pg[0-9]+$" $tag | trimPrefix "-pg" | atoi }}{{ $included := list $newest (sub $newest 1 | int) }}
{{- $running := include "pgha.running" . | fromJson }}{{ $data := get $running "version" | atoi }}
{{- $remedy := "" }}
{{- if and $wanted (lt $wanted $data) }}
{{- $remedy = printf "the cluster runs PostgreSQL %d, and a downgrade is not possible; set postgresVersion to %d" $data $data }}
{{- else if and $wanted $newest (not (has $wanted $included)) }}
{{- $remedy = printf "the image with the tag %s has PostgreSQL %d; set postgresVersion to %d, or remove image.tag" $tag $newest $newest }}
{{- else if and $data $newest (not (has $data $included)) }}
{{- $remedy = printf "the cluster runs PostgreSQL %d, but the image with the tag %s has %d and its predecessor; remove image.tag if it is set, and set postgresVersion to %d, or to %d for an upgrade" $data $tag $newest $data (add1 $data) }}
{{- else if and $data (not $wanted) (not $newest) (ne $data $defaultVersion) (regexMatch "-pg[0-9]+$" (get $running "image")) }}
{{- $remedy = printf "the cluster runs PostgreSQL %d, but the default image has %d; set postgresVersion to %d" $data $defaultVersion $data }}
{{- end }}
{{- with $remedy }}{{ $errors = list (list "postgresVersion" $.Values.postgresVersion .) }}{{ end }}
{{- end }}
{{- toJson $errors }}
{{- end }}
