connectors:
  - name: pager
    connector_type: alertmanager
    params:
      url: http://alertmanager:9093
