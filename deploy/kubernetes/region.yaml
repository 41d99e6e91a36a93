# One region: two nodes beside a Kafka of your own. docs/deployment.md#kubernetes
apiVersion: v1
kind: ConfigMap
metadata: {name: dwcp}
data:
  region.yaml: |
    region: eu-west
    data_dir: /data
    kafka: {bootstrap: "kafka:9092"}
    peers: {us-east: "dwcp.us-east.example:7400"}
    gossip: {enabled: true}
    state: {merged_topic: true}
    link:
      listen: "0.0.0.0:7400"
      tls: {ca: /certs/ca.pem, cert: /certs/tls.crt, key: /certs/tls.key}
    web:
      bind: 0.0.0.0
      read_token: {env: DWCP_READ_TOKEN}
      write_token: {env: DWCP_WRITE_TOKEN}
---
apiVersion: v1
kind: Service
metadata: {name: dwcp-nodes, labels: {app: dwcp}}
spec: # a name for each node, by which the others reach it
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: dwcp}
  ports: [{name: http, port: 6066}]
---
apiVersion: v1
kind: Service
metadata: {name: dwcp, labels: {app: dwcp}}
spec:
  selector: {app: dwcp}
  ports: [{name: http, port: 6066}]
---
apiVersion: v1
kind: Service
metadata: {name: dwcp-link-0}
spec: # other regions reach each node by an address of its own; list both in their `peers`
  type: LoadBalancer
  externalTrafficPolicy: Local
  selector: {statefulset.kubernetes.io/pod-name: dwcp-0}
  ports: [{name: link, port: 7400}]
---
apiVersion: v1
kind: Service
metadata: {name: dwcp-link-1}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  selector: {statefulset.kubernetes.io/pod-name: dwcp-1}
  ports: [{name: link, port: 7400}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: dwcp}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: dwcp}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: dwcp}
spec:
  serviceName: dwcp-nodes
  replicas: 2
  selector: {matchLabels: {app: dwcp}}
  template:
    metadata:
      labels: {app: dwcp}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "6066"}
    spec:
      enableServiceLinks: false # no variables such as WEB_PORT for each Service
      terminationGracePeriodSeconds: 60 # a node hands its partitions over
      securityContext: {runAsNonRoot: true, runAsUser: 1001, fsGroup: 1001}
      containers:
        - name: node
          image: dwcp-node
          imagePullPolicy: IfNotPresent # without a tag, a locally built image would not be used
          command: [/bin/sh, -c]
          args: # each node has a name and an address of its own
            - |
              { cat /etc/dwcp/region.yaml; echo "node: $POD"; } > /data/region.yaml
              sed -i "s|^web:|web:\n  advertise: http://$POD.dwcp-nodes:6066|" /data/region.yaml
              exec dwcp start --config /data/region.yaml --log-json
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          envFrom: [{secretRef: {name: dwcp-tokens}}]
          ports: [{name: http, containerPort: 6066}, {name: link, containerPort: 7400}]
          readinessProbe: {httpGet: {path: /ready, port: http}, periodSeconds: 5}
          livenessProbe: {tcpSocket: {port: http}, initialDelaySeconds: 60, periodSeconds: 20}
          # For a million small entities, which either node must hold alone: docs/reference/limits.md#memory
          resources: {requests: {cpu: "1", memory: 2Gi}, limits: {memory: 2Gi}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: config, mountPath: /etc/dwcp}
            - {name: certs, mountPath: /certs}
            - {name: data, mountPath: /data}
      volumes:
        - {name: config, configMap: {name: dwcp}}
        - {name: certs, secret: {secretName: dwcp-link, defaultMode: 0440}}
        - {name: data, emptyDir: {}} # Kafka has everything
