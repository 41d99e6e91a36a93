# The console and the API. Any pod answers for all.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "dwcp.labels" . | nindent 4 }}
spec:
  selector: {{- include "dwcp.selector" . | nindent 4 }}
  ports: [{name: http, port: {{ include "dwcp.webPort" . }}}]
---
# The pods' names, by which they reach each other under `web.tls`.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "dwcp.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "dwcp.selector" . | nindent 4 }}
  ports: [{name: http, port: {{ include "dwcp.webPort" . }}}]
{{- if and .Values.link.secret .Values.link.regionService }}
---
# The one address that other regions list. They dial it until they have reached every pod.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-link
  labels: {{- include "dwcp.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.link.serviceAnnotations }}
spec:
  type: {{ .Values.link.serviceType }}
  {{- with .Values.link.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  # A pod needs its links before it is ready.
  publishNotReadyAddresses: true
  selector: {{- include "dwcp.selector" . | nindent 4 }}
  ports: [{name: link, port: 7400, targetPort: link}]
{{- end }}
{{- if and .Values.link.secret (dig "podServices" true .Values.link) }}
{{- range until (int .Values.replicas) }}
---
# For regions that list every pod.
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-link-{{ . }}
  labels: {{- include "dwcp.labels" $ | nindent 4 }}
  annotations: {{ toJson $.Values.link.serviceAnnotations }}
spec:
  type: {{ $.Values.link.serviceType }}
  {{- with $.Values.link.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  {{- if ne $.Values.link.serviceType "ClusterIP" }}
  externalTrafficPolicy: Local
  {{- end }}
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $.Release.Name }}-{{ . }}
  ports: [{name: link, port: 7400, targetPort: link}]
{{- end }}
{{- end }}
