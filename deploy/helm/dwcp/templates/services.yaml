# The console and the API. Any pod answers for all.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "dwcp.labels" . | nindent 4 }}
spec:
  selector: {{- include "dwcp.labels" . | nindent 4 }}
  ports: [{name: http, port: {{ include "dwcp.webPort" . }}}]
---
# The names by which the pods reach each other.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "dwcp.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "dwcp.labels" . | nindent 4 }}
  ports: [{name: http, port: {{ include "dwcp.webPort" . }}}]
{{- if .Values.link.secret }}
{{- range until (int .Values.replicas) }}
---
# Other regions link with every pod, so each has its own address.
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-link-{{ . }}
  labels: {{- include "dwcp.labels" $ | nindent 4 }}
  annotations: {{ toJson $.Values.link.serviceAnnotations }}
spec:
  type: {{ $.Values.link.serviceType }}
  {{- if ne $.Values.link.serviceType "ClusterIP" }}
  externalTrafficPolicy: Local
  {{- end }}
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $.Release.Name }}-{{ . }}
  ports: [{name: link, port: 7400, targetPort: link}]
{{- end }}
{{- end }}
