apiVersion: v2
name: dwcp
description: Cross-region replication for Kafka, from a MirrorMaker 2 file or as a region's nodes
version: 0.9.0
kubeVersion: ">=1.25.0-0"
