{{- /* Helm never upgrades the directory crds, so the definition is a template. */ -}}
{{ .Files.Get "crd.yaml" }}
