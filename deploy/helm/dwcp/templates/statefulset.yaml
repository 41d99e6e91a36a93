{{- $secrets := append .Values.secrets .Values.link.secret | compact | uniq -}}
# A StatefulSet for its stable names. It claims no volume: all data is in Kafka.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "dwcp.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ .Values.replicas }}
  podManagementPolicy: Parallel
  minReadySeconds: 30 # a pod can turn unready, or exit, when it takes up its work
  selector:
    matchLabels: {{- include "dwcp.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- range $name, $value := mergeOverwrite (include "dwcp.labels" . | fromYaml) (.Values.podLabels | default dict) }}
        {{ quote $name }}: {{ quote $value }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- range $key := list "serviceAccountName" "priorityClassName" "imagePullSecrets" "nodeSelector" "tolerations" "affinity" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      automountServiceAccountToken: false
      enableServiceLinks: false # a Service's variables, such as WEB_PORT, would be read as settings
      terminationGracePeriodSeconds: 65 # the pause of preStop, and a minute to hand the partitions over
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- $overMachines := dict "topologyKey" "kubernetes.io/hostname" }}
      {{- $usual := dict "maxSkew" 1 "whenUnsatisfiable" "ScheduleAnyway" }}
      {{- $_ := set $usual "labelSelector" (dict "matchLabels" (include "dwcp.selector" . | fromYaml)) }}
      topologySpreadConstraints:
        {{- range .Values.topologySpreadConstraints | default (list $overMachines) }}
        {{- $constraint := deepCopy $usual }}
        {{- range $key, $value := . }}{{ $_ := set $constraint $key $value }}{{ end }}
        - {{ toJson $constraint }}
        {{- end }}
      containers:
        - name: dwcp
          image: {{ required "image: build it with `docker build`, push it, and give its name" .Values.image | quote }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          command:
            - /bin/sh
            - -ec
            - | {{- include "dwcp.startScript" . | nindent 14 }}
            - dwcp
          args:
            {{- if .Values.mirrorMaker.file }}
            - mirror
            - run
            - /etc/dwcp/config/mirrormaker
            - {{ print "--clusters=" .Values.mirrorMaker.target | quote }}
            {{- else }}
            - start
            {{- end }}
            - --config=/data/node.yaml
            - --log-json
            {{- with .Values.extraArgs }}{{ toYaml . | nindent 12 }}{{ end }}
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_ADDRESS
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            # For commands under `kubectl exec`: the node, and where `mirror run` notes its aliases.
            - name: DWCP_URL
              value: {{ include "dwcp.webScheme" . }}://{{ include "dwcp.loopback" . }}:{{ include "dwcp.webPort" . }}
            - name: XDG_DATA_HOME
              value: /data
            {{- range list "DWCP_READ_TOKEN" "DWCP_WRITE_TOKEN" }}
            - name: {{ . }}
              valueFrom: {secretKeyRef: {name: {{ quote $.Values.tokenSecret }}, key: {{ . }}}}
            {{- end }}
            {{- with .Values.env }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- with .Values.envFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          ports:
            - {name: http, containerPort: {{ include "dwcp.webPort" . }}}
            {{- if and .Values.link.secret (not (hasPrefix "127." (include "dwcp.linkListen" .))) }}
            - {name: link, containerPort: {{ include "dwcp.linkListen" . | splitList ":" | last }}}
            {{- end }}
          startupProbe: {tcpSocket: {port: http}, periodSeconds: 5, failureThreshold: 120}
          # Over HTTP, because the kernel accepts connections for a frozen process too. It does not
          # depend on Kafka: a restart would not end an outage.
          livenessProbe:
            httpGet: {path: /, port: http, scheme: {{ include "dwcp.webScheme" . | upper }}}
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 3
            terminationGracePeriodSeconds: 10
          # An update stops at a pod that cannot recover its partitions, or whose settings
          # for a source have never worked.
          readinessProbe:
            httpGet: {path: "/ready?sources=true", port: http, scheme: {{ include "dwcp.webScheme" . | upper }}}
            timeoutSeconds: 5
          # The Service goes on sending connections for a moment. `sleep` needs Kubernetes 1.30.
          lifecycle:
            preStop: {exec: {command: [python, -c, "import time; time.sleep(5)"]}}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/dwcp/config, readOnly: true}
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            {{- range $index, $name := $secrets }}
            - {name: secret-{{ $index }}, mountPath: /etc/dwcp/secrets/{{ $name }}, readOnly: true}
            {{- end }}
      volumes:
        - {name: config, secret: {secretName: {{ include "dwcp.configSecret" . }}, defaultMode: 0440}}
        - {name: data, emptyDir: {}}
        - {name: tmp, emptyDir: {medium: Memory, sizeLimit: 16Mi}}
        {{- range $index, $name := $secrets }}
        - {name: secret-{{ $index }}, secret: {secretName: {{ quote $name }}, defaultMode: 0440}}
        {{- end }}
