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
