connectors:
  - name: influx
    connector_type: http
    params:
      url: http://127.0.0.1:8086/write?db=plant
      username: perun
      password: env:PERUN_SECRET_INFLUX
      batch: "5000"
