# Example values for a region's nodes: helm install dwcp deploy/helm/dwcp --values deploy/helm/region.yaml
image: dwcp-node
config:
  region: eu-west
  kafka: {bootstrap: "kafka:9092"}
  peers: {us-east: "dwcp.us-east.example:7400"} # the Service dwcp-link there
  web:
    plain: true # tokens cross the pods' network unencrypted; https.yaml turns TLS on
    services: # one entry for each; their tokens open only data
      app: {token: {file: /etc/dwcp/secrets/dwcp-tokens/DWCP_SERVICE_TOKEN}}
  gossip: {enabled: true}
  state: {partition_count: 12, keep_partition_count: true}
  # With three brokers or more, add `replication_factor: 3` to `state`.
secrets: [dwcp-tokens]
link:
  secret: dwcp-link
  regionService: true
  podServices: true # false saves a load balancer for each pod, if no peer lists them
resources: # for about 700,000 entities of 1 kB; see docs/sizing.md
  requests: {memory: 2Gi}
  limits: {memory: 2Gi}
