connectors:
  - {name: chat, connector_type: http, params: {url: "https://chat.example.com/hook"}}
  - {name: db, connector_type: postgres, params: {host: 127.0.0.1, database: postgres, username: perun}}
