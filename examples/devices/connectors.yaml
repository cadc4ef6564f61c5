connectors:
  - name: plant
    connector_type: mqtt
    params: {host: 127.0.0.1, port: 1883}
