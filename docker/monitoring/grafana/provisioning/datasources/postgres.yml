apiVersion: 1
datasources:
  - name: PostgreSQL
    uid: perun-postgres
    type: grafana-postgresql-datasource
    url: postgres:5432
    user: grafana
    jsonData: { database: postgres, sslmode: disable, postgresVersion: 1500 }
    secureJsonData: { password: grafana }
