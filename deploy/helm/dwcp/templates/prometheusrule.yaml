{{- if .Values.alerts.enabled -}}
{{- $rules := .Files.Get "alerts.yaml" | fromYaml -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{- mergeOverwrite (include "dwcp.labels" . | fromYaml) .Values.alerts.labels | toYaml | nindent 4 }}
spec:
  groups: {{- required "the chart's alerts.yaml is no symbolic link in this clone: copy deploy/prometheus/alerts.yaml over it" $rules.groups | toYaml | nindent 4 }}
{{- end }}
