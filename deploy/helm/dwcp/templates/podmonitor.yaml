{{- if .Values.podMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{- mergeOverwrite (include "dwcp.labels" . | fromYaml) .Values.podMonitor.labels | toYaml | nindent 4 }}
spec:
  jobLabel: app.kubernetes.io/name # DwcpNodeDown selects job="dwcp"
  selector:
    matchLabels: {{- include "dwcp.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      path: /metrics
      interval: 15s
      scheme: {{ include "dwcp.webScheme" . }}
      authorization:
        credentials: {name: {{ quote .Values.tokenSecret }}, key: DWCP_READ_TOKEN}
      {{- with .Values.podMonitor.tlsConfig }}
      tlsConfig: {{ toJson . }}
      {{- end }}
{{- end }}
