{{- define "dwcp.labels" -}}
app.kubernetes.io/name: dwcp
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "dwcp.webPort" -}}
{{ dig "web" "port" 6066 .Values.config }}
{{- end }}

{{- define "dwcp.webScheme" -}}
{{ if dig "web" "tls" "cert" "" .Values.config }}https{{ else }}http{{ end }}
{{- end }}

{{/* A pod's loopback has 127.0.0.1 even in an IPv6 cluster, but `::` does not listen there. */}}
{{- define "dwcp.loopback" -}}
{{ if contains ":" (dig "web" "bind" "" .Values.config | toString) }}[::1]{{ else }}127.0.0.1{{ end }}
{{- end }}

{{- define "dwcp.linkListen" -}}
{{ dig "link" "listen" "*:7400" .Values.config }}
{{- end }}

{{- define "dwcp.defaultConfig" -}}
node: "@POD@"
data_dir: /data
web:
  bind: "*"
  port: {{ include "dwcp.webPort" . }}
  advertise: {{ include "dwcp.webScheme" . }}://@POD@.{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc:{{ include "dwcp.webPort" . }}
  read_token: {env: DWCP_READ_TOKEN}
  write_token: {env: DWCP_WRITE_TOKEN}
{{- with .Values.link.secret }}
link:
  listen: {{ include "dwcp.linkListen" $ | quote }}
  tls:
    ca: /etc/dwcp/secrets/{{ . }}/ca.pem
    cert: /etc/dwcp/secrets/{{ . }}/tls.crt
    key: /etc/dwcp/secrets/{{ . }}/tls.key
{{- end }}
{{- end }}

{{/* Values with which pods would crash, or run without doing their job. */}}
{{- define "dwcp.checkValues" -}}
{{- $config := .Values.config }}
{{- $mirror := .Values.mirrorMaker }}
{{- if or $mirror.file $mirror.target }}
  {{- if not (regexMatch "[=:]" $mirror.file) }}
    {{- fail "mirrorMaker.file: give the file's content, with --set-file mirrorMaker.file=mm2.properties" }}
  {{- else if not (regexMatch "^[^, ]+$" $mirror.target) }}
    {{- fail (printf "mirrorMaker.target is %q: give the alias of one target cluster" $mirror.target) }}
  {{- end }}
{{- else if not (and $config.region (dig "kafka" "bootstrap" "" $config)) }}
  {{- fail "set mirrorMaker.file and mirrorMaker.target, or config.region and config.kafka.bootstrap" }}
{{- end }}
{{- if and $config.peers (not .Values.link.secret) (not (dig "link" "listen" "" $config)) }}
  {{- fail "link.secret: config.peers needs a Secret with ca.pem, tls.crt and tls.key" }}
{{- end }}
{{- if and $config.node (not (contains "@POD@" $config.node)) }}
  {{- fail (printf "config.node is %q in every pod: leave it out, or put @POD@ in it" $config.node) }}
{{- end }}
{{- end }}
