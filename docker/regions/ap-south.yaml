region: ap-south
cluster: novacron
data_dir: /data
kafka: {bootstrap: "kafka-ap-south:9092"}
peers: {eu-west: "node-eu-west:7400", us-east: "node-us-east:7400"}
gossip: {enabled: true}
state: {partition_count: 12, keep_partition_count: true}
link:
  listen: "0.0.0.0:7400"
  tls: {ca: /certs/ca.pem, cert: /certs/ap-south.pem, key: /certs/ap-south.key}
web:
  bind: 0.0.0.0
  plain: true # tokens travel unencrypted, but not off this machine: elsewhere, set `tls` instead
  read_token: {env: DWCP_READ_TOKEN}
  write_token: {env: DWCP_WRITE_TOKEN}
  services:
    app: {token: {env: DWCP_SERVICE_TOKEN}}
