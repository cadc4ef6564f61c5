connectors:
  - name: plant
    connector_type: mqtt
    params: { host: mosquitto }
  - name: db
    connector_type: postgres
    params: { host: postgres, database: postgres, username: rules, password: rules }
