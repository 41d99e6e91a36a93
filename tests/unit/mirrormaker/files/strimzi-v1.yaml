apiVersion: kafka.strimzi.io/v1
kind: KafkaMirrorMaker2
metadata:
  name: east-to-west
spec:
  version: 4.1.0
  replicas: 2
  target:
    alias: west
    bootstrapServers: kafka.west:9093
    groupId: mirrormaker2-cluster
    configStorageTopic: mirrormaker2-cluster-configs
    offsetStorageTopic: mirrormaker2-cluster-offsets
    statusStorageTopic: mirrormaker2-cluster-status
    tls: {}
    authentication:
      type: tls
      certificateAndKey:
        secretName: west-user
        certificate: user.crt
        key: user.key
  mirrors:
    - source:
        alias: east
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
