# Required. No image is published: `docker build` it in a clone, and push it to your registry.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# Pods share the partitions, and each uses about one core.
replicas: 2

# With a file, the pods run `dwcp mirror run`. Without one, they are the nodes of `config.region`.
mirrorMaker:
  # --set-file mirrorMaker.file=mm2.properties; or a JSON list of connectors, or a Strimzi resource.
  file: ""
  # The target cluster's alias. Install one release for each target, near that cluster.
  target: ""

# Node settings, on top of MirrorMaker's file if there is one. @POD@ stands for the pod's name.
# The chart provides `node`, `data_dir`, and the addresses and tokens of `web`.
# Required: `web.tls`, or `web.plain: true`, with which tokens cross the pods' network unencrypted.
# ../region.yaml is an example for shared state.
config: {}
# Further arguments, such as --region=B=us-east.
extraArgs: []

# An existing Secret with the keys DWCP_READ_TOKEN and DWCP_WRITE_TOKEN, of 16 characters or more.
# They are for operators. Give services their own, under `config.web.services`.
tokenSecret: dwcp-tokens
# Existing Secrets to mount at /etc/dwcp/secrets/NAME: key stores, keytabs, files for ${file:...}.
secrets: []
# As in a container: for ${env:...} in MirrorMaker's file, and {env: ...} in `config`.
env: []
envFrom: []

link:
  # An existing Secret with tls.crt, tls.key, and ca.pem or cert-manager's ca.crt.
  # With it, the chart makes the Services below, on port 7400. ../edge.yaml makes none.
  secret: ""
  # One for all pods. Other regions list its address under `peers`, however many pods there are.
  regionService: false
  # One for each pod, for regions that list them all.
  podServices: true
  serviceType: LoadBalancer
  serviceAnnotations: {}
  # PreferDualStack gives them addresses of both IPv4 and IPv6. Empty: the cluster's default family.
  ipFamilyPolicy: ""

# Both need the Prometheus Operator, and the labels by which your Prometheus selects them.
podMonitor:
  enabled: false
  labels: {}
  # For `config.web.tls`.
  tlsConfig: {}
alerts:
  # They cover all releases that a Prometheus scrapes, so enable them in only one.
  enabled: false
  labels: {}

podDisruptionBudget:
  enabled: true

# A pod must be able to hold the others' partitions too. State needs more: see docs/sizing.md.
resources:
  requests: {cpu: "1", memory: 1Gi}
  limits: {memory: 1Gi}

# On OpenShift, which assigns the ids, set all three to null.
podSecurityContext:
  runAsUser: 1001
  runAsGroup: 1001
  fsGroup: 1001
  runAsNonRoot: true
  seccompProfile: {type: RuntimeDefault}

# An existing one, for example with an IAM role for MSK.
serviceAccountName: ""
priorityClassName: ""
# For everything that the chart makes, and for its pods only.
commonLabels: {}
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
# Empty: over machines. Unless an entry says otherwise, it selects this release's pods, with
# `maxSkew: 1` and `whenUnsatisfiable: ScheduleAnyway`. All machines need each entry's label.
#   - topologyKey: topology.kubernetes.io/zone
#   - topologyKey: kubernetes.io/hostname
topologySpreadConstraints: []
