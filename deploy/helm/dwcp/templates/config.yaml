{{- include "dwcp.checkValues" . -}}
# A Secret, because both files may hold passwords.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "dwcp.configSecret" . }}
  labels: {{- include "dwcp.labels" . | nindent 4 }}
immutable: true
data:
  node.yaml: {{ include "dwcp.config" . | b64enc }}
  {{- with .Values.mirrorMaker.file }}
  mirrormaker: {{ b64enc . }}
  {{- end }}
