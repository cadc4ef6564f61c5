connectors:
  - name: chat
    connector_type: http
    params:
      url: env:PERUN_SECRET_CHAT_URL
