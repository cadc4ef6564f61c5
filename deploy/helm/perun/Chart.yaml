apiVersion: v2
name: perun
description: A fault-tolerant complex event processing cluster for MQTT. The broker is not included.
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.28.0-0"  # Required for the pod index label and StatefulSet start ordinals.
