{{/* Checks settings against pgha.settingsSchema, and returns the errors as JSON. That is not part of values.schema.json,
whose errors would show a pattern in place of the remedy. Unknown keys are accepted, as they are by the agents. */}}
{{- define "pgha.checkSettings" -}}
{{- $errors := list }}
{{- range $path, $rule := include "pgha.settingsSchema" . | fromYaml }}
{{- $keys := splitList "." $path }}{{ $section := $.Values.settings }}
{{- if rest $keys }}{{ $section = get $section (first $keys) }}{{ end }}
{{- if kindIs "map" $section }}
{{- $value := index $section (last $keys) }}
{{- $valid := or (kindIs "invalid" $value) (regexMatch $rule.pattern (toJson $value)) }}
{{- if and $valid (hasKey $rule "least") (regexMatch "^ *[-+]?[0-9.]+(e[-+]?[0-9]+)? *$" (toString $value)) }}
{{- $n := toString $value | trim | float64 }}
{{- $valid = and (ge $n (float64 $rule.least)) (le $n (float64 $rule.most)) (or $rule.fractions (eq $n (floor $n))) }}
{{- end }}
{{- if not $valid }}
{{- $errors = append $errors (list (print "settings." $path) $value $rule.remedy) }}
{{- end }}
{{- end }}
{{- end }}
{{- if and .Values.settings.pgha (not (kindIs "map" .Values.settings.pgha)) }}
{{- $errors = append $errors (list "settings.pgha" .Values.settings.pgha "expected a mapping") }}
{{- end }}
{{- toJson $errors }}
{{- end }}

{{/* Returns the errors for the parameters that PostgreSQL would reject, or that the agents would ignore. */}}
{{- define "pgha.checkParameters" -}}
{{- $errors := list }}{{ $names := include "pgha.parameterNames" . | fromYaml }}
{{- $types := .Files.Get "parameters.yaml" | fromYaml }}
{{- range $given, $value := .Values.parameters }}{{ $name := lower $given }}{{ $remedy := "" }}
{{- if kindIs "invalid" $value }}
{{- else if has $name (splitList " " $names.managed) }}{{ $remedy = "pgha sets this parameter; remove it" }}
{{- else if not (or (contains "." $name) (has $name (splitList " " $names.all))) }}{{ $remedy = "not a PostgreSQL parameter" }}
{{- else }}{{ range $types }}
{{- if and (has $name (splitList " " .names)) (not (regexMatch (printf `^["' ]*(%s)["' ]*$` .pattern) (toJson $value))) }}{{ $remedy = .remedy }}{{ end }}
{{- end }}{{ end }}
{{- with $remedy }}{{ $errors = append $errors (list (print "parameters." $given) $value .) }}{{ end }}
{{- end }}
{{- toJson $errors }}
{{- end }}

{{/* Returns an error if pgHba is certain to exclude the agent or the standbys. The agents' own check is more precise. */}}
{{- define "pgha.checkHBA" -}}
{{- $errors := list }}{{ $lines := regexReplaceAll `,[ \t]+` (join "\n" .Values.pgHba | replace `"` "") "," }}
{{- $user := ternary `\S+` (.Values.credentials.username | default "postgres" | regexQuoteMeta) (ne .Values.credentials.existingSecret "") }}
{{- $needed := dict `^\s*(local|host\w*)\s+(\S*,)?(all|postgres|same\w+|[@/]\S+)(,\S*)?\s+(\S*,)?(all|USER|[@/+]\S+)[,\s]` "the agent; add one such as: local all all trust" }}
{{- if gt (include "pgha.memberNames" . | fromJsonArray | len) 1 }}
{{- $_ := set $needed `^\s*host\w*\s+(\S*,)?(replication|@\S+)[,\s]` "replication; add: hostssl replication all all scram-sha-256 clientcert=verify-ca" }}
{{- end }}
{{- range $pattern, $missing := $needed }}
{{- if and $lines (not (regexMatch (print `(?m)^\s*include|` (replace "USER" $user $pattern)) $lines)) }}
{{- $errors = append $errors (list "pgHba" $.Values.pgHba (print "is the complete pg_hba.conf, and no line admits " $missing)) }}
{{- end }}
{{- end }}
{{- toJson $errors }}
{{- end }}
