{{/* Kubernetes refuses to change the selector of a StatefulSet. */}}
{{- define "dwcp.selector" -}}
app.kubernetes.io/name: dwcp
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "dwcp.labels" -}}
{{ include "dwcp.selector" . }}
{{- range $name, $value := .Values.commonLabels }}
{{ quote $name }}: {{ quote $value }}
{{- end }}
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

{{/* A DNS cache keeps the address of a replaced pod, so only a certificate makes pods use names. */}}
{{- define "dwcp.advertisedHost" -}}
{{- if eq (include "dwcp.webScheme" .) "https" -}}
@POD@.{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc
{{- else -}}
@POD_ADDRESS@
{{- end }}
{{- end }}

{{- define "dwcp.defaultConfig" -}}
node: "@POD@"
data_dir: /data
web:
  bind: "*"
  port: {{ include "dwcp.webPort" . }}
  advertise: {{ include "dwcp.webScheme" . }}://{{ include "dwcp.advertisedHost" . }}:{{ include "dwcp.webPort" . }}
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

{{- define "dwcp.config" -}}
{{ mergeOverwrite (include "dwcp.defaultConfig" . | fromYaml) .Values.config | toYaml }}
{{- end }}

{{/* Changed files get a new Secret, so a container that restarts in an old pod reads the old ones. */}}
{{- define "dwcp.configSecret" -}}
{{- $digest := list (include "dwcp.config" .) .Values.mirrorMaker.file | toJson | sha256sum -}}
{{ .Release.Name }}-config-{{ trunc 10 $digest }}
{{- end }}

{{/* What only the pod knows goes into its settings here. */}}
{{- define "dwcp.startScript" -}}
{{- $advertised := (include "dwcp.config" . | fromYaml).web.advertise | toString -}}
{{- if not (contains "@POD_ADDRESS@" $advertised) -}}
# While other pods serve, a new one takes no partition until their DNS caches know its address.
if [ ! -e /data/node.yaml ]; then
  trap exit TERM
  python -c '
import socket, time
socket.create_connection(("{{ .Release.Name }}.{{ .Release.Namespace }}.svc", {{ include "dwcp.webPort" . }}), 2).close()
time.sleep(30)' 2>/dev/null &
  wait
fi
{{ end -}}
case $POD_ADDRESS in *:*) POD_ADDRESS="[$POD_ADDRESS]"; esac
sed "s/@POD@/$POD/g; s/@POD_ADDRESS@/$POD_ADDRESS/g" /etc/dwcp/config/node.yaml > /data/node.yaml
{{- with .Values.link.secret }}
# cert-manager has another name for the authority's file.
certs=/etc/dwcp/secrets/{{ . }}
if [ ! -e $certs/ca.pem ] && [ -e $certs/ca.crt ]; then
  sed -i "s|$certs/ca.pem|$certs/ca.crt|" /data/node.yaml
fi
{{- end }}
exec dwcp "$@"
{{- end }}

{{/* Values with which pods would crash, lose data, or run without doing their job. */}}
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
{{- if (($config.consensus).local).listen }}
  {{- fail "config.consensus.local keeps its keys on a disk, and the pods lose theirs: use the scope `regional`, or run these nodes outside Kubernetes" }}
{{- end }}
{{- if ($config.move).folder }}
  {{- fail "config.move.folder holds VMs' images, and the pods lose their disks: run the nodes that move VMs on the VMs' hosts" }}
{{- end }}
{{- if not (or (($config.web).tls).cert ($config.web).plain) }}
  {{- fail "tokens would cross the pods' network in clear text: set config.web.tls, or config.web.plain=true if you trust that network" }}
{{- end }}
{{- range $field := list "commonLabels" "podLabels" }}
  {{- range $name, $value := get $.Values $field | default dict }}
    {{- if hasKey (include "dwcp.selector" $ | fromYaml) $name }}
      {{- fail (printf "%s has %s: %v, but the chart selects its pods by that label: leave it out" $field $name $value) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
