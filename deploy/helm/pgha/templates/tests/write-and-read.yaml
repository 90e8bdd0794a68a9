# `helm test`: writes a row through the application Service and reads it from a standby.
apiVersion: v1
kind: Pod
metadata:
  {{- include "pgha.metadata" (list $ "test" "-test") | nindent 2 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- include "pgha.pod" (list $ "test") | nindent 2 }}
  automountServiceAccountToken: false
  restartPolicy: Never
  containers:
    - name: client
      {{- include "pgha.container" (list $ (include "pgha.helperResources" (list $ .Values.resources "100m") | fromJson) false) | nindent 6 }}
      env:
        {{- include "pgha.secret" (list $ "SUPERUSER" "username") | nindent 8 }}
        {{- include "pgha.secret" (list $ "PGPASSWORD" "admin") | nindent 8 }}
        - {name: PGUSER, value: admin}
        - {name: PGDATABASE, value: {{ quote .Values.database }}}
        - {name: PGSSLMODE, value: require}
        - {name: PGCONNECT_TIMEOUT, value: "5"}
      command: [sh, -ec]
      args:
        - |
          [ -n "$PGPASSWORD" ] || { echo "the test logs in as admin, but the Secret has no key admin"; exit 1; }
          export PGDATABASE="${PGDATABASE:-${SUPERUSER:-postgres}}"
          # A NetworkPolicy controller needs a moment to admit a new pod, so the first connections can be refused.
          for try in $(seq 60); do
            ! pg_isready -q -h {{ include "pgha.name" . }} -p 5432 || break
            sleep 1
          done
          primary="psql -qtAX -v ON_ERROR_STOP=1 -h {{ include "pgha.name" . }} -p 5432"
          $primary -c 'CREATE TABLE IF NOT EXISTS pgha_helm_test (written text)' -c "INSERT INTO pgha_helm_test VALUES ('$HOSTNAME')"
          echo "wrote a row through {{ include "pgha.name" . }}:5432"
{{- if .Values.pooler.enabled }}
          psql -qtAX -h {{ include "pgha.name" . }}-pooler -c 'SELECT FROM pgha_helm_test'
          echo "read the table through {{ include "pgha.name" . }}-pooler:5432"
{{- end }}
{{- if gt (include "pgha.memberNames" . | fromJsonArray | len) 1 }}
          standby="psql -qtAX -h {{ include "pgha.name" . }}{{ ternary " -p 5433" "-replica" .Values.proxy.enabled }}"
          for try in $(seq 30); do
            found=$($standby -c "SELECT 'standby' FROM pgha_helm_test WHERE pg_is_in_recovery() LIMIT 1" || true)
            [ "$found" != standby ] || break
            sleep 1
          done
          $primary -c 'DROP TABLE pgha_helm_test'
          [ "$found" = standby ] || { echo "could not read the row from a standby within 30 s; check pghactl list"; exit 1; }
          echo "read the row from a standby"
{{- else }}
          $primary -c 'DROP TABLE pgha_helm_test'
{{- end }}
