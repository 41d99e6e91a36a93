{{- include "dwcp.checkValues" . }}
{{- $config := mergeOverwrite (include "dwcp.defaultConfig" . | fromYaml) .Values.config -}}
# A Secret, because MirrorMaker's file may hold passwords.
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-config
  labels: {{- include "dwcp.labels" . | nindent 4 }}
data:
  node.yaml: {{ toYaml $config | b64enc }}
  {{- with .Values.mirrorMaker.file }}
  mirrormaker: {{ b64enc . }}
  {{- end }}
