region: eu-west
cluster: novacron
data_dir: /data
kafka: {bootstrap: "kafka-eu-west:9092"}
peers: {us-east: "node-us-east:7400", ap-south: "node-ap-south:7400"}
gossip: {enabled: true}
state: {partition_count: 12, keep_partition_count: true}
link:
  listen: "0.0.0.0:7400"
  tls: {ca: /certs/ca.pem, cert: /certs/eu-west.pem, key: /certs/eu-west.key}
web:
  bind: 0.0.0.0
  plain: true # tokens travel unencrypted, but not off this machine: elsewhere, set `tls` instead
  read_token: {env: DWCP_READ_TOKEN}
  write_token: {env: DWCP_WRITE_TOKEN}
  services:
    app: {token: {env: DWCP_SERVICE_TOKEN}}
