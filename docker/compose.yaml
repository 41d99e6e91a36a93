# Three regions on one machine, each with a Kafka and a node, links encrypted.
#
#   export DWCP_READ_TOKEN=... DWCP_WRITE_TOKEN=... DWCP_SERVICE_TOKEN=...
#   docker compose -f docker/compose.yaml up

x-kafka: &kafka
  image: ${DWCP_KAFKA_IMAGE:-apache/kafka:4.1.1}
  restart: unless-stopped

x-kafka-environment: &kafka-environment
  KAFKA_NODE_ID: "1"
  KAFKA_PROCESS_ROLES: broker,controller
  KAFKA_LISTENERS: PLAINTEXT://:9092,CONTROLLER://127.0.0.1:9093
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@127.0.0.1:9093
  KAFKA_INTER_BROKER_LISTENER_NAME: PLAINTEXT
  KAFKA_LOG_DIRS: /var/lib/kafka/data
  KAFKA_AUTO_CREATE_TOPICS_ENABLE: "false"
  KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: "1"
  KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: "1"
  KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: "1"

x-node: &node
  image: ${DWCP_NODE_IMAGE:-dwcp-node}
  # A node that finds no Kafka, or no certificate yet, ends and says why.
  restart: unless-stopped
  environment:
    DWCP_READ_TOKEN: ${DWCP_READ_TOKEN:?choose a token with which operators read}
    DWCP_WRITE_TOKEN: ${DWCP_WRITE_TOKEN:?choose a token with which operators write}
    DWCP_SERVICE_TOKEN: ${DWCP_SERVICE_TOKEN:?choose a token for your service, which opens only data}
  depends_on:
    certs:
      condition: service_completed_successfully

services:
  certs:
    image: ${DWCP_NODE_IMAGE:-dwcp-node}
    entrypoint: ["/bin/sh", "-eu", "/certs.sh"]
    command: ["eu-west", "us-east", "ap-south"]
    volumes:
      - certs:/certs
      - ./certs.sh:/certs.sh:ro

  kafka-eu-west:
    <<: *kafka
    environment:
      <<: *kafka-environment
      CLUSTER_ID: ZWpFS0JhS3ZTZ2FnUXV3QQ
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka-eu-west:9092
    volumes:
      - kafka-eu-west:/var/lib/kafka/data

  node-eu-west:
    <<: *node
    ports:
      - "127.0.0.1:6066:6066"
    volumes:
      - ./regions/eu-west.yaml:/etc/dwcp/region.yaml:ro
      - certs:/certs:ro
      - node-eu-west:/data

  kafka-us-east:
    <<: *kafka
    environment:
      <<: *kafka-environment
      CLUSTER_ID: dXMtZWFzdC1rYWZrYS1pZA
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka-us-east:9092
    volumes:
      - kafka-us-east:/var/lib/kafka/data

  node-us-east:
    <<: *node
    ports:
      - "127.0.0.1:6067:6066"
    volumes:
      - ./regions/us-east.yaml:/etc/dwcp/region.yaml:ro
      - certs:/certs:ro
      - node-us-east:/data

  kafka-ap-south:
    <<: *kafka
    environment:
      <<: *kafka-environment
      CLUSTER_ID: YXAtc291dGgta2Fma2FpZA
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka-ap-south:9092
    volumes:
      - kafka-ap-south:/var/lib/kafka/data

  node-ap-south:
    <<: *node
    ports:
      - "127.0.0.1:6068:6066"
    volumes:
      - ./regions/ap-south.yaml:/etc/dwcp/region.yaml:ro
      - certs:/certs:ro
      - node-ap-south:/data

volumes:
  certs: {}
  kafka-eu-west: {}
  node-eu-west: {}
  kafka-us-east: {}
  node-us-east: {}
  kafka-ap-south: {}
  node-ap-south: {}
