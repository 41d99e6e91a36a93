apiVersion: kafka.strimzi.io/v1beta2
kind: KafkaMirrorMaker2
metadata:
  name: east-to-west
spec:
  version: 3.9.0
  replicas: 2
  connectCluster: west
  clusters:
    - alias: east
      bootstrapServers: kafka.east:9093
      tls:
        trustedCertificates:
          - secretName: east-ca
            certificate: ca.crt
      authentication:
        type: scram-sha-512
        username: mm2
        passwordSecret:
          secretName: east-user
          password: password
    - alias: west
      bootstrapServers: kafka.west:9093
      tls: {}
      authentication:
        type: tls
        certificateAndKey:
          secretName: west-user
          certificate: user.crt
          key: user.key
      config:
        config.storage.replication.factor: -1
  mirrors:
    - sourceCluster: east
      targetCluster: west
      topicsPattern: "orders|stock-.*"
      groupsPattern: "billing-.*"
      sourceConnector:
        tasksMax: 4
        config:
          replication.factor: 3
          sync.topic.acls.enabled: "false"
      checkpointConnector:
        config:
          sync.group.offsets.enabled: true
  resources:
    limits:
      memory: 2Gi
