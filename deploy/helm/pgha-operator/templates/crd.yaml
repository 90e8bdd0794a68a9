{{- /* Helm never upgrades the directory crds, so the definition is a template. */ -}}
{{ if .Values.clusterObjects }}{{ .Files.Get "crd.yaml" }}{{ end }}
